"""Starts without an id are distinct runs, however many arrive in one second."""

from __future__ import annotations

from graft.api.starts import Start
from graft.member.embedded.engine import open_embedded
from graft_dsl import compile_text


async def test_equal_random_numbers_do_not_merge_runs(tmp_path, monkeypatch):
    monkeypatch.setattr("secrets.randbits", lambda _: 7)
    start = Start(compile_text("nodes.x.value = 1", filename="flow.toml").plan)
    async with open_embedded(tmp_path / "data") as engine:
        assert len({await engine.start_run(start) for _ in range(10)}) == 10
