"""Routes for the results of steps and the outputs of runs, and for the frames and arrays in them."""

from __future__ import annotations

import base64
from collections.abc import AsyncGenerator
from contextlib import aclosing
from itertools import islice
from typing import Annotated, Final

import trio
from attrs import frozen
from msgspec import Meta
from starlette.responses import Response

from graft.api.protocol import RunReader
from graft.errors import AbsentValue
from graft.plan.tags import Body, tag_body
from graft.values.tables.protocol import FileFormat, TablePreview, payload_size
from graft.web.previews.converter import Converters
from graft.web.previews.results import MarkedResult, find_tables
from graft.web.problems import not_found
from graft.web.responses import BINARY, download
from graft.web.routes.inspection import StepPath
from graft.web.routing import Call, Route

MAX_LISTED_TABLES: Final = 100

ResultPath = Annotated[str, Meta(max_length=4096, description="The path of a step. Omit it for the run's outputs.")]
Pointer = Annotated[str, Meta(description="The JSON Pointer of a table in the result. Omit it for the whole result.")]


@frozen
class ResultTable:
    """A frame or an array in a result.

    Attributes:
        pointer: Its location as a JSON Pointer, such as `/sales/0`, or "" if it is the whole result.
        type: Its class, such as `pandas.DataFrame`.
        summary: Its dimensions in words.
        size: Its stored size in bytes.
    """

    pointer: str
    type: str
    summary: str
    rows: int
    size: int


@frozen
class ResultTables:
    """The first 100 tables in a result.

    Attributes:
        total: The number of tables that were found.
        is_complete: False if the result is too large to be searched completely.
    """

    items: list[ResultTable]
    total: int
    is_complete: bool


async def list_tables(reader: RunReader, run_id: str, path: ResultPath = "") -> ResultTables:
    """List the data frames and arrays in the result of a step, or in the outputs of a run."""
    tables, is_complete = await find_tables(reader, run_id, path)
    items = [
        ResultTable(pointer, body["codec"], body["summary"], body.get("length", 1), payload_size(body))
        for pointer, body in islice(tables.items(), MAX_LISTED_TABLES)
    ]
    return ResultTables(items, len(tables), is_complete)


async def _find_table(reader: RunReader, run_id: str, path: str, pointer: str) -> Body:
    tables, _ = await find_tables(reader, run_id, path)
    if pointer not in tables:
        subject = f"the result of step {path}" if path else f"the outputs of run {run_id}"
        raise not_found(f"there is no table at {pointer[:200]!r} in {subject}", hint="the `tables` route lists them")
    return tables[pointer]


async def preview_table(
    call: Call, reader: RunReader, run_id: str, path: ResultPath = "", pointer: Pointer = ""
) -> TablePreview:
    """Return the columns and the first rows of a data frame or an array."""
    return await call.shared(Converters).preview(reader, await _find_table(reader, run_id, path, pointer))


async def download_table(
    call: Call, reader: RunReader, run_id: str, path: ResultPath = "", pointer: Pointer = "", format: FileFormat = "csv"
) -> Response:
    """Download a data frame or an array as CSV or Parquet."""
    body = await _find_table(reader, run_id, path, pointer)

    async def chunks() -> AsyncGenerator[bytes]:
        async with (
            call.shared(Converters).open_download(reader) as converter,
            aclosing(converter.convert(body, format)) as converted,
        ):
            async for chunk in converted:
                yield chunk  # noqa: ASYNC119 - closed by its caller

    return download(chunks(), "-".join(filter(None, (run_id, path, *pointer.split("/")))) + f".{format}")


async def download_output(call: Call, reader: RunReader, run_id: str, path: StepPath) -> Response:
    """Download the complete result of a step as JSON.

    A data frame becomes a list of records, and an array becomes nested lists. If the whole result is a pickle or has a
    registered codec, the download is its stored bytes. Inside another result, such a value is only described.
    """
    try:
        output = await reader.output(run_id, path)
    except AbsentValue:
        raise not_found(f"step {path} has no result, because it has not succeeded") from None
    body = tag_body(output) or {}
    if "module" in body or body.get("codec") == "pickle":
        filename = f"{run_id}-{path}.{'bin' if 'module' in body else 'pickle'}"
        stored = reader.file(body["blob"]["sha256"]) if "blob" in body else _single(base64.b64decode(body["data"]))
        return download(stored, filename, payload_size(body))
    tables, end = await trio.to_thread.run_sync(lambda: MarkedResult(output).split())

    async def chunks() -> AsyncGenerator[bytes]:
        async with call.shared(Converters).open_download(reader) as converter:
            for text, table in tables:
                async with aclosing(converter.convert(table, "json")) as converted:
                    # Nothing is sent before the first conversion has started, so that its error can be reported.
                    yield text + await anext(converted)  # noqa: ASYNC119 - closed by its caller
                    async for chunk in converted:
                        yield chunk  # noqa: ASYNC119
        yield end

    return download(chunks() if tables else _single(end), f"{run_id}-{path}.json")


async def _single(chunk: bytes) -> AsyncGenerator[bytes]:
    yield chunk


ROUTES = (
    Route("GET", "/runs/{run_id}/step/output", download_output, "Workflows/Step", media_type=BINARY),
    Route("GET", "/runs/{run_id}/tables", list_tables, "Workflows/Step"),
    Route("GET", "/runs/{run_id}/tables/preview", preview_table, "Workflows/File"),
    Route("GET", "/runs/{run_id}/tables/download", download_table, "Workflows/File", media_type=BINARY),
)
