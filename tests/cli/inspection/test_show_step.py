"""`graft show RUN STEP`: step inputs and outcomes, read from a data directory or from its owner."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.commands import Graft

FLOW = """
    graft = 1
    name = "shop"
    [params]
    token = { type = "string", secret = true }
    city = { type = "string", default = "Bern" }
    [secrets]
    key = { env = "SHOP_KEY" }
    [nodes.first]
    value = { city = "${ params.city }" }
    [nodes.pay]
    needs = ["first", "pack"]
    retry = { attempts = 2, initial = "1ms" }
    run = "echo paying; exit 3"
    env = { CITY = "${ first.out.city }", TOKEN = "T ${ params.token }", KEY = "${ secrets.key }" }
    [nodes.pack]
    for_each = ["red", "blue"]
    run = "echo $X"
    env = { X = "${ item }" }
    [finally.after]
    run = "echo $X"
    env = { X = "n ${ 1 / (len(params.city) - 4) }" }
"""
TOKEN, KEY = "tok-4711-secret", "key-0815-secret"


@pytest.fixture
def shop(graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch) -> Graft:
    monkeypatch.setenv("SHOP_KEY", KEY)
    write("flow.toml", FLOW)
    write("params.json", json.dumps({"token": TOKEN}))
    assert graft("run", "flow.toml", "--params-file", "params.json", "--id", "mine").code == 1
    return graft


def test_step_details(shop: Graft) -> None:
    result = shop("show", "mine", "pay")
    assert result.code == 0
    for text in (
        '"CITY": "Bern"',
        "backing off",
        "exit.3: the command exited with 3",
        "\n  paying\n",
        "graft logs mine",
    ):
        assert text in result.out, text
    assert shop("show", "last/pay").out == result.out


def test_no_secret_is_shown(shop: Graft) -> None:
    both = shop("show", "mine", "pay").out + shop("show", "mine", "pay", "--json").out
    assert TOKEN not in both
    assert KEY not in both
    env = json.loads(shop("show", "mine", "pay", "--json").out)["inputs"]["env"]
    assert env == {"CITY": "Bern", "TOKEN": "T ***", "KEY": "***"}


def test_json_output(shop: Graft) -> None:
    step = json.loads(shop("show", "mine", "pay", "--json").out)
    assert (step["type"], step["status"], step["result"]) == ("step", "failed", None)
    assert [(attempt["attempt"], attempt["outcome"]) for attempt in step["attempts"]] == [
        (1, "backing_off"),
        (2, "failed"),
    ]
    assert [line["text"] for line in step["log"]] == ["paying", "paying"]
    first = json.loads(shop("show", "mine", "first", "--json").out)
    assert first["result"] == {"city": "Bern"}
    assert first["inputs"] == {"value": {"city": "Bern"}}


def test_map_lists_its_items(shop: Graft) -> None:
    step = json.loads(shop("show", "mine", "pack", "--json").out)
    assert [(child["path"], child["item"]) for child in step["inside"]] == [
        ("pack[0]", None),
        ("pack[1]", None),
    ]  # item labels could contain secrets
    assert "pack[1]  succeeded" in shop("show", "mine", "pack").out
    item = json.loads(shop("show", "mine", "pack[1]", "--json").out)
    assert item["inputs"]["env"] == {"X": "blue"}


def test_unevaluable_inputs_are_reported(shop: Graft) -> None:
    assert "pending" not in shop("show", "mine", "after").out
    step = json.loads(shop("show", "mine", "after", "--json").out)
    assert step["result"] is None
    assert "env" not in step["inputs"]
    assert list(step["unknown_inputs"]) == ["env"]
    assert "env  unknown: " in shop("show", "mine", "after").out


def test_unknown_step_suggests_similar_name(shop: Graft) -> None:
    assert "did you mean" in shop("show", "mine", "pai").err


def test_wide_map_shows_success_count(graft: Graft, write: Any) -> None:
    write("flow.toml", '[nodes.each]\nfor_each = "${ range(1200) }"\nvalue = "${ item }"')
    assert graft("run", "flow.toml", "--id", "wide").code == 0
    assert "… 1200 succeeded" in graft("show", "wide/each").out
