"""Commands that catch the engine between two states, as happens on a busy machine."""

from contextlib import closing

import pytest

from graft.cli.commands.cluster import backup
from graft.errors import Unreachable
from graft.storage.store import open_store


def test_run_waits_for_an_overdue_timeout_to_be_recorded(graft, write, monkeypatch):
    write("flow.toml", '[nodes.review]\nwait = "approval"\ntimeout = "1s"\non_timeout = "skip"')
    monkeypatch.setattr("graft.cli.other_runs.now_ms", lambda: 2**42)  # the engine is far behind
    assert graft("run", "flow.toml").code == 0


@pytest.mark.parametrize(("owner", "failed_calls"), [("graft run flow.toml", 1), ("graft run --detach", 3)])
def test_backup_continues_offline_when_the_owner_exits(graft, write, monkeypatch, owner, failed_calls):
    write("flow.toml", "[nodes.a]\nvalue = 1")
    assert graft("run", "flow.toml").code == 0
    store, calls = open_store(".graft", command=owner), []

    def call_exiting_owner(location, body):
        calls.append(location)
        if len(calls) == failed_calls:
            store.close()
        raise Unreachable("the socket is closed", address="unix:.graft/socket")

    monkeypatch.setattr(backup, "call_cluster", call_exiting_owner)
    assert graft("backup", "b").code == 0
    assert graft("restore", "b", "new").err.startswith("restored new: 1 run,")


def test_backup_fails_if_the_owner_has_no_socket(graft):
    with closing(open_store(".graft", command="graft run flow.toml")):
        assert "no process is serving the data directory" in graft("backup", "b").err
