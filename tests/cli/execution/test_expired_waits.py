"""A wait that expired while no process ran is not shown as waiting."""

from __future__ import annotations

import pytest


@pytest.mark.parametrize("wait", ['wait = "approval", ask = "go?"', 'wait = "signal"'])
def test_an_expired_wait_is_shown_as_timed_out(graft, write, downtime, wait):
    for run, timeout in (("short", "1h"), ("long", "3h")):
        write("flow.toml", f'nodes.ok = {{ {wait}, timeout = "{timeout}" }}')
        assert graft("run", "flow.toml", "--id", run).code == 3
    downtime(7200)
    listed, shown = graft("runs", "--waiting").out, graft("show", "short").out
    assert ("short" in listed, "long" in listed) == (False, True)
    assert ("waiting" in shown, "expired" in shown) == (False, True)
    assert "timed out" in graft("show", "short", "ok").out
    assert "waiting" in graft("show", "long").out
