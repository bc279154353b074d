"""Non-UTF-8 arguments are accepted as file names, but values stored with a run must be valid text."""

from __future__ import annotations

import json
import os
from typing import Any

import pytest

from tests.support.commands import Graft

NO_TEXT = os.fsdecode(b"caf\xe9")  # as sent by a Latin-1 terminal


@pytest.fixture(autouse=True)
def waiting(graft: Graft, write: Any) -> None:
    write("flow.toml", 'graft = 1\n[nodes.review]\nwait = "approval"\n[nodes.paid]\nwait = "signal"\n')
    assert graft("run", "flow.toml", "--id", "one", "--no-wait").code == 3


@pytest.mark.parametrize(
    "command",
    [
        ("approve", "one", "review", "--note", NO_TEXT),
        ("approve", "one", "review", "--field", f"note={NO_TEXT}"),
        ("reject", "one", "review", "--note", NO_TEXT),
        ("signal", "one", NO_TEXT),
        ("signal", "one", "paid", f'"{NO_TEXT}"'),
        ("signal", "one", "paid", r'"\ud800"'),
        ("signal", "one", "paid", "NaN"),
        ("signal", "one", "paid", "[1e999]"),
        ("pause", "one", "--reason", NO_TEXT),
        ("pause", NO_TEXT),
        ("run", "flow.toml", "--id", NO_TEXT),
    ],
    ids=" ".join,
)
def test_unencodable_values_are_rejected(graft: Graft, command: tuple[str, ...]) -> None:
    result = graft(*command)
    assert result.code == 2
    assert "internal error" not in result.err
    assert json.loads(graft("runs", "--json").out)["status"] == "waiting"


@pytest.mark.parametrize("data", ['{"cents": 7}', "7", '"seven"'])
def test_signal_payload_can_be_passed_with_data_option(graft: Graft, data: str) -> None:
    """If a directory with that name exists, `--data` selects the data directory as usual."""
    assert graft("signal", "one", "paid", "--data", data, "--no-wait").code == 3
    assert json.loads(graft("show", "one", "paid", "--json").out)["result"] == json.loads(data)
    os.mkdir(data)
    assert "no Graft data" in graft("signal", "one", "paid", "--data", data).err


def test_a_data_directory_may_have_any_name(graft: Graft, monkeypatch: pytest.MonkeyPatch) -> None:
    name = f"{NO_TEXT} \n"
    assert graft("run", "flow.toml", "--id", "two", "--no-wait", "--data", name).code == 3
    assert json.loads(graft("runs", "--json", "--data", name).out)["run"] == "two"
    monkeypatch.setenv("GRAFT_DATA", name)
    assert r"caf\udce9" in graft("config", "show").out
