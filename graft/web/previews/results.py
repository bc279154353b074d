"""The frames and arrays in a step's result or a run's outputs, which are called tables here."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from typing import Any

import msgspec
import trio

from graft.api.inspection import OutlineQuery
from graft.api.protocol import RunReader
from graft.api.spilled_values import limit_to_response, load_json
from graft.errors import UsageError
from graft.plan.tags import TAG, Body, displayed, has_tags, map_children, may_hold_tags, tag_body
from graft.use_cases.explanations.inspection.tree import OutlineTree
from graft.values.tables.protocol import TABLE_CODECS


class MarkedResult:
    """The displayed form of a stored value, in which a unique string marks the location of each table."""

    def __init__(self, stored: Any) -> None:
        self._prefix, self._tables = secrets.token_hex(16), dict[str, Body]()
        self._value = displayed(self._mark(stored)) if has_tags(stored) else stored

    def _mark(self, value: Any, _: None = None) -> Any:
        body = tag_body(value)
        if body is None:
            return map_children(self._mark, value)
        if body["codec"] not in TABLE_CODECS or "module" in body:
            count, marked = len(self._tables), map_children(self._mark, body)
            if len(self._tables) > count and tag_body(body.get("json")):
                del marked["json"]  # a model with a table has no JSON form, so its fields are used
            return {TAG: marked}
        marker = f"{self._prefix}{len(self._tables)}"
        self._tables[marker] = body
        return marker

    def tables(self) -> dict[str, Body]:
        """Return the tables in order, by JSON Pointer."""
        return dict(self._find(self._value, "")) if self._tables else {}

    def _find(self, value: Any, pointer: str) -> Iterator[tuple[str, Body]]:
        if type(value) is str and value in self._tables:
            yield pointer, self._tables[value]
        elif type(value) in (dict, list):
            for key, item in value.items() if type(value) is dict else enumerate(value):
                yield from self._find(item, f"{pointer}/{str(key).replace('~', '~0').replace('/', '~1')}")

    def split(self) -> tuple[list[tuple[bytes, Body]], bytes]:
        """Return each table with the JSON that precedes it, and the JSON after the last one."""
        text, *parts = msgspec.json.encode(self._value).split(f'"{self._prefix}'.encode())
        tables = []
        for part in parts:
            number, _, rest = part.partition(b'"')
            tables.append((text, self._tables[self._prefix + number.decode()]))
            text = rest
        return tables, text


async def find_tables(reader: RunReader, run_id: str, path: str) -> tuple[dict[str, Body], bool]:
    """Return the tables of a result by JSON Pointer, and whether all of it was searched. Raises UnknownRun."""
    if path:
        tree = OutlineTree(await reader.inspect(OutlineQuery(run_id, path, with_items=True)))
        step = tree.require(path)
        if (tree.shape(step) == "map" or step.kind == "group") and tree.outline.collapsed:
            return {}, False  # the result would be assembled from the items of a large map
    stored, is_complete = await reader.stored_result(run_id, path), True
    try:
        data = await load_json(stored, limit_to_response(reader.file))
    except UsageError:
        data, is_complete = await load_json(stored, None), False  # noqa: ASYNC120 - the error has been handled
    if not may_hold_tags(data):
        return {}, is_complete
    return await trio.to_thread.run_sync(lambda: MarkedResult(msgspec.json.decode(data)).tables()), is_complete
