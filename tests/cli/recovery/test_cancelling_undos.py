"""Cancellation of undo steps. A partial undo leaves the original step's effect uncertain."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.support.background import background_server
from tests.support.commands import Graft
from tests.support.waiting import until_sync

FLOW = """
[nodes.net]
run = "true"
undo = { run = "true" }
[nodes.book]
needs = ["net"]
run = "touch booked"
undo = { run = "%s" }
[nodes.pay]
needs = ["book"]
run = "test -e money"
"""


def test_running_or_pending_undo_cannot_be_cancelled(graft: Graft, write: Any, tmp_path: Path) -> None:
    here = f"[defaults.run]\ncwd = '{Path.cwd()}'"  # a server works in a copy
    write("flow.toml", here + FLOW % "rm booked; touch undoing; until [ -e money ]; do sleep 0.02; done")
    with background_server(tmp_path / "server") as address:
        at = ("--server", address)
        graft("run", "flow.toml", "--id", "r", "--detach", *at)
        until_sync(Path("undoing").exists)
        for undo in ("book.undo", "net.undo"):
            refused = graft("cancel", f"r/{undo}", *at)
            assert refused.err.startswith(
                f"error: run r: {undo} is an undo step, which can be cancelled only after its retries"
            )
        Path("money").touch()
        until_sync(lambda: "failed" in graft("runs", *at).out)
        assert graft("retry", "r", *at).code == 0
    assert Path("booked").exists()


def test_retry_warns_about_cancelled_undo(graft: Graft, write: Any) -> None:
    write("flow.toml", (FLOW % "rm booked; false").replace('undo = { run = "true" }', ""))
    assert graft("run", "flow.toml", "--id", "r").code == 3
    assert graft("cancel", "r/book.undo").code == 0
    graft("resume", "r")
    plan = graft("retry", "r", "--plan").err
    assert "handlers that ran: book.undo (cancelled)\n" in plan
    assert "use one of:\n      --from book\nwarning: booked, which book writes, no longer exists" in plan


def test_cancelling_pending_step_reports_not_started(graft: Graft, write: Any) -> None:
    write("flow.toml", "[nodes.a]\nwait = 'approval'\nask = 'ok?'\n[nodes.b]\nneeds = ['a']\nrun = 'true'")
    graft("run", "flow.toml", "--id", "r")
    assert graft("cancel", "r/b").err.startswith("error: step b of run r has not started")


def test_cancelling_finished_step_reports_its_status(graft: Graft, write: Any) -> None:
    write("flow.toml", FLOW % "false")
    assert graft("run", "flow.toml", "--id", "r").code == 3
    assert graft("cancel", "r/net").err == "error: net of run r has already finished: succeeded\n"
