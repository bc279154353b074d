"""End-to-end caching: hits, misses and their reported reasons."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.commands import Graft

FLOW = """
    name = "prices"
    [params.rate]
    default = 2
    [nodes.fetch]
    run = 'echo fetch >> ran; cat data/*.csv'
    output = "json"
    cache = { key = ["inputs", "code", "file:data/*.csv"], ttl = "1d" }
    [nodes.price]
    python = "shop:price"
    with = { number = "${ fetch.out }", rate = "${ params.rate }" }
    cache = "1d"
    [outputs]
    price = "${ price.out }"
"""
SHOP = """
    def price(number, rate):
        with open("ran", "a") as file:
            file.write("price ")
        return number * rate
"""


class Prices:
    """A harness that runs the flow and records which steps executed."""

    def __init__(self, graft: Graft, write: Callable[[str, str], Path]) -> None:
        self.graft, self.write, self.runs = graft, write, 0
        write("flow.toml", FLOW)
        write("shop.py", SHOP)
        write("data/a.csv", "5")

    def run(self, *args: str) -> tuple[int, list[str]]:
        """Run the flow and return the price and the steps that executed."""
        self.runs += 1
        Path("ran").write_text("")
        result = self.graft("run", "flow.toml", "--id", f"r{self.runs}", *args)
        assert result.code == 0, result.err
        return json.loads(result.out)["price"], Path("ran").read_text().split()

    def rerun_reason(self, step: str) -> str:
        return self.graft("explain", f"r{self.runs}", step).out.splitlines()[1].strip()


@pytest.fixture
def prices(graft: Graft, write: Callable[[str, str], Path]) -> Prices:
    return Prices(graft, write)


def test_only_changed_steps_rerun_and_report_why(prices: Prices) -> None:
    assert prices.run() == (10, ["fetch", "price"])
    assert prices.run() == (10, [])
    shown = prices.graft("show", "r2").out
    assert "taken from r1/fetch, " in shown
    assert "taken from r1/price, " in shown
    assert "taken from r1/price, " in prices.graft("events", "r2").out

    prices.write("data/a.csv", "6")
    assert prices.run() == (12, ["fetch", "price"])
    assert prices.rerun_reason("fetch") == "it ran because `data/a.csv` changed since r1/fetch"
    assert prices.rerun_reason("price") == "it ran because `inputs` changed since r1/price"

    prices.write("shop.py", SHOP.replace("number * rate", "number * rate + 1"))
    assert prices.run()[1] == ["price"]
    assert prices.rerun_reason("price") == "it ran because `code` changed since r3/price"

    assert prices.run("--rate", "3")[1] == ["price"]
    assert prices.rerun_reason("price") == "it ran because `inputs` changed since r4/price"
    assert prices.run("--rate", "3", "--no-cache")[1] == ["fetch", "price"]
    assert prices.rerun_reason("price") == "caching is disabled for this run"
    assert prices.run("--rate", "3")[1] == []
    assert "taken from r6/price, " in prices.graft("show", "r7").out


@pytest.mark.release
def test_list_and_clear_cached_results(prices: Prices) -> None:
    assert prices.graft("cache", "rm", "--all").code == 2
    prices.run()
    assert [line.split()[:2] for line in prices.graft("cache", "ls").out.splitlines()[1:]] == [
        ["prices/price", "r1/price"],
        ["prices/fetch", "r1/fetch"],
    ]
    first = json.loads(prices.graft("cache", "ls", "prices/fetch", "--json").out)
    assert (first["node"], first["run"], list(first["parts"])) == (
        "prices/fetch",
        "r1",
        ["inputs", "code", "file:data/*.csv", "cache rules"],
    )
    assert prices.graft("cache", "ls", "price").err == "no results are cached\n"
    assert prices.graft("cache", "rm").code == 2
    for empty in ("", "/"):  # e.g. an unset shell variable
        assert "NODE is empty" in prices.graft("cache", "rm", empty).err
    assert prices.graft("cache", "rm", "prices/price").err == "cleared 1 result\n"
    assert prices.run()[1] == ["price"]
    assert prices.graft("rm", "r1", "r2").code == 0
    assert prices.run()[1] == [], "a result outlives its run"
    assert json.loads(prices.graft("cache", "rm", "prices", "--json").out) == {"forgotten": 2}
    assert prices.run()[1] == ["fetch", "price"]


def test_retry_from_step_bypasses_cache(prices: Prices) -> None:
    prices.run()
    Path("ran").write_text("")
    assert prices.graft("retry", "r1", "--from", "price").code == 0
    assert Path("ran").read_text().split() == ["price"]
    assert prices.run("--from", "price") == (10, ["price"])
