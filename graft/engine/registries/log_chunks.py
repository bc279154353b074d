"""The records of archived step logs. They are opaque to the engine: see `graft.worker.logs.archive`."""

from __future__ import annotations

from graft.engine.commands import AddLogChunks
from graft.engine.records import LOG_CHUNK, NONE, id_key, value_key
from graft.engine.state import State


def add(s: State, command: AddLogChunks) -> None:
    """Store each record with its run, unless the run was removed."""
    for run_id, number, record in command.chunks:
        if s.known_ids.get(id_key(run_id)) == number:
            s.write("values", value_key(number, NONE, s.index & NONE, LOG_CHUNK), record)
