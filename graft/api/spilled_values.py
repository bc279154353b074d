"""Spilled values in requests and responses. They travel as blobs, so message limits do not apply to them."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec
from attrs import evolve

from graft.errors import ExpressionError, StoreCorrupt, UsageError
from graft.plan.spilled import (
    INLINE_BYTES,
    MARK,
    MAX_ENTRY_BYTES,
    Write,
    expand,
    is_spilled,
    spill_fields,
    spilled_hashes,
    summarize,
)
from graft.plan.tags import escape_input, exported

if TYPE_CHECKING:
    from graft.api.runs import RunView, StepResult
    from graft.api.starts import Start

OpenBlob = Callable[[str], AsyncGenerator[bytes]]
"""See `RunReader.file`."""
MAX_INLINED_BYTES: Final = 16 << 20  # the default message limit of those clients


def limit_to_response(open_blob: OpenBlob) -> OpenBlob:
    """Limit what a server loads into one response for a client that predates references. Excess raises UsageError."""
    remaining = MAX_INLINED_BYTES

    async def limited(sha256: str) -> AsyncGenerator[bytes]:
        nonlocal remaining
        async with aclosing(open_blob(sha256)) as chunks:
            async for chunk in chunks:
                if (remaining := remaining - len(chunk)) < 0:
                    raise UsageError("this run has values that are too large for this client", hint="upgrade it")
                yield chunk  # noqa: ASYNC119 - closed by its caller

    return limited


async def load_json(data: bytes, open_blob: OpenBlob | None) -> bytes:
    """Replace the references in JSON with their content, or without `open_blob` with summaries. Raises StorageError."""
    if open_blob is None:
        return summarize(data)
    contents: dict[str, bytes] = {}
    while hashes := spilled_hashes(data):
        for sha256 in hashes:
            async with aclosing(open_blob(sha256)) as chunks:
                contents[sha256] = b"".join([chunk async for chunk in chunks])
            if hashlib.sha256(contents[sha256]).hexdigest() != sha256:
                raise StoreCorrupt(f"the stored value {sha256} does not match its checksum", hint="see `graft doctor`")
        data = expand(data, lambda sha256, _: contents[sha256])
    return data


async def load_value(value: Any, open_blob: OpenBlob | None) -> Any:
    """Apply `load_json` to a decoded value."""
    data = msgspec.json.encode(value)
    return msgspec.json.decode(await load_json(data, open_blob)) if MARK in data else value


async def load_run(run: RunView, open_blob: OpenBlob | None) -> RunView:
    """Apply `load_json` to the params and outputs of a run."""
    params, outputs, hinted = await load_value((run.params, run.outputs, run.hinted_outputs), open_blob)
    if params is run.params:
        return run
    return evolve(run, params=reported_params(run.params, params), outputs=outputs, hinted_outputs=hinted)


def reported_params(stored: dict[str, Any], loaded: dict[str, Any]) -> dict[str, Any]:
    """Give the instances among the `loaded` params their JSON form, if they have one. Only spilled ones have tags."""
    params = dict(loaded)
    for name in (name for name, value in stored.items() if is_spilled(value)):
        with suppress(ExpressionError):
            params[name] = exported(params[name])
    return params


async def load_step(step: StepResult, open_blob: OpenBlob | None) -> StepResult:
    """Apply `load_json` to the result of a step."""
    return step if step.out is None else evolve(step, out=await load_json(step.out, open_blob))


def is_oversized(start: Start) -> bool:
    """Return whether the params and given results of a start do not fit in a log entry."""
    return len(msgspec.json.encode((dict(start.params), dict(start.given)))) > MAX_ENTRY_BYTES


def spill_start(start: Start, write: Write) -> Start:
    """Spill the largest params, which must be valid, and given results. Blobs are not encrypted, so secrets stay."""
    secret = {param.name for param in start.plan.root.params if param.secret}
    escaped = spill_fields(escape_input(dict(start.params)), INLINE_BYTES, write, secret)
    # Inline params are escaped when they are read.
    params = {name: value if is_spilled(value) else start.params[name] for name, value in escaped.items()}
    return evolve(start, params=params, given=spill_fields(start.given, INLINE_BYTES, write))
