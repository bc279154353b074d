"""When a member drains its engine is its own affair: readers and the store see the same, whenever that is."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from graft.engine import Engine, draining
from graft.engine.commands import decode_command
from graft.engine_driver.loading import Loading
from graft.engine_driver.state_view import StateView
from graft.interfaces import TABLES
from graft.raft_driver.overlay import Overlay
from graft.storage import MemoryStore
from tests.support.recorded_logs import GOLDEN, read_log

LOGS = sorted(GOLDEN.glob("*/*.log"))


class Applying:
    """An engine, and an overlay that has all its changes."""

    def __init__(self) -> None:
        self.engine, self.overlay = Engine(strict=True), Overlay()
        self.view = StateView(MemoryStore(), self.overlay)
        self.apply = Loading(self.engine, self.view).apply

    def rows(self) -> dict[str, list[tuple[bytes, bytes]]]:
        return {table: self.view.scan(table) for table in TABLES}


@pytest.mark.parametrize("log", LOGS, ids=lambda path: path.stem)
@settings(max_examples=4, deadline=None)
@given(drains=st.sets(st.integers(1, 40), max_size=8), most=st.sampled_from([draining.MAX_PREVIEWED, 3]))
def test_previews_show_what_drains_would(log: Path, drains: set[int], most: int) -> None:
    eager, lazy = Applying(), Applying()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(draining, "MAX_PREVIEWED", most)
        for index, command in enumerate(map(decode_command, read_log(log)[:100]), start=1):
            assert lazy.apply(index, command) == eager.apply(index, command)
            eager.overlay.take(eager.engine.drain())
            lazy.overlay.take(*((lazy.engine.drain(), []) if index in drains else lazy.engine.preview()))
            assert lazy.engine.state_hash() == eager.engine.state_hash()
            assert lazy.rows() == eager.rows()
    lazy.overlay.take(lazy.engine.drain())
    assert lazy.rows() == eager.rows()
    assert not any(callable(value) for _, _, value in lazy.overlay.begin_write()), "the store gets bytes"
    assert lazy.engine.state.runs.keys() == eager.engine.state.runs.keys(), "what has ended leaves the memory"
