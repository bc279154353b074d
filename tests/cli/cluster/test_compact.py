"""`graft compact`: reclaiming disk space from removed runs."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from graft.service.queries.run_index import RunIndex
from tests.support.commands import Graft


def test_space_of_removed_runs_is_reclaimed(graft: Graft, write: Any) -> None:
    write("flow.toml", "name = 'f'\n[nodes.a]\nfor_each = [1, 2, 3, 4]\nvalue = \"${ [0] * 60000 }\"\n")
    for run_id in ("old", "new"):
        assert graft("run", "flow.toml", "--id", run_id).code == 0
    RunIndex(Path(".graft"), create=True).close()
    assert graft("rm", "old").code == 0
    done = json.loads(graft("compact", "--json").out)
    assert done["bytes_now"] < done["bytes_before"]
    assert graft("compact").err.startswith(".graft: compacted from ")
    assert json.loads(graft("runs", "--json").out)["run"] == "new"
    assert graft("show", "new").out.startswith("✓ f succeeded")
    assert graft("doctor").code == 0


def test_data_directory_is_required(graft: Graft) -> None:
    assert graft("compact").code == 2
