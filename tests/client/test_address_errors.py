"""Aggregation of errors when every address fails."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from graft.client import Client
from graft.client.failover import AddressErrors
from graft.errors import GraftError, NoQuorum, NotReady, Rejected, Unreachable
from graft.transport.statuses import decode_error, encode_error
from tests.support.servers import open_engine, open_services
from tests.support.waiting import pause


def down(address: str) -> GraftError:
    return Unreachable(f"{address}: cannot connect", address=address, sent=False)


def summary(*failures: tuple[str, GraftError]) -> GraftError:
    every = AddressErrors()
    for address, error in failures:
        every.add(address, error)
    return every.summary()


@pytest.mark.parametrize(
    "telling", [NoQuorum("no leader", hint="see status"), NotReady("n1 waits for n2", hint="see status")]
)
@pytest.mark.parametrize("position", [0, 1, 2])
def test_a_responding_member_is_reported_first(telling: GraftError, position: int) -> None:
    telling.hint = "see status"
    errors = {"a:1": down("a:1"), "b:1": down("b:1"), "c:1": down("c:1")}
    errors["abc"[position] + ":1"] = telling
    error = summary(*errors.items())
    assert type(error) is type(telling)
    assert error.exit_code == 6
    others = [f"  {address}: cannot connect" for number, address in enumerate(errors) if number != position]
    assert str(error).splitlines() == [telling.message, "  see status", *(other.strip() for other in others)]


def test_no_quorum_outranks_not_ready() -> None:
    error = summary(("a:1", NotReady("a waits")), ("b:1", NoQuorum("no leader")))
    assert str(error) == "no leader\n  a:1: a waits"


def test_a_rejection_counts_as_a_response() -> None:
    busy = decode_error(encode_error(Rejected("too many requests wait", reason="overloaded")))
    error = summary(("a:1", down("a:1")), ("b:1", busy))
    assert isinstance(error, Rejected)
    assert str(error) == "too many requests wait\n  a:1: cannot connect"


def test_each_unreachable_address_is_listed_once() -> None:
    error = summary(("a:1", down("a:1")), ("b:1", Unreachable("no answer in 10 s", address="b:1")))
    assert isinstance(error, Unreachable)
    assert error.sent
    assert (
        str(error) == "cannot reach a member at any of the 2 addresses\n  a:1: cannot connect\nb:1: no answer in 10 s"
    )


def test_a_single_error_is_unchanged() -> None:
    error = down("a:1")
    assert summary(("a:1", error), ("a:1", error)) is error


def test_a_connection_error_does_not_replace_a_response() -> None:
    assert str(summary(("a:1", NoQuorum("no leader")), ("a:1", down("a:1")))) == "no leader"


@pytest.mark.parametrize("alive", [0, 1, 2])
async def test_no_quorum_is_reported_in_any_address_order(tmp_path: Path, alive: int) -> None:

    def wrap(name: str, handler: Any) -> Any:
        async def slow(request: Any, caller: Any) -> Any:
            await pause(0.3)
            raise NoQuorum("no leader was found", hint="a majority has to be up")

        return slow if name == "List" else handler

    async with open_engine(tmp_path) as engine, open_services(engine, wrap=wrap) as address:
        addresses = [f"unix:{tmp_path}/{number}" for number in range(3)]
        addresses[alive] = address
        async with Client(*addresses, patience_seconds=1) as client:
            with trio.fail_after(60), pytest.raises(NoQuorum, match="no leader was found") as caught:
                await client.list()
        hint = str(caught.value.hint).splitlines()
        assert hint[0] == "a majority has to be up"
        assert sorted(line.partition(": ")[0] for line in hint[1:]) == sorted(set(addresses) - {address})


async def test_retries_without_a_quorum_stop_at_the_deadline(tmp_path: Path) -> None:
    """A long attempt must not restart the retry deadline."""
    requests = 0

    def wrap(name: str, handler: Any) -> Any:
        async def refuse(request: Any, caller: Any) -> Any:
            nonlocal requests
            requests += 1
            if requests > 1:
                await trio.sleep_forever()
            raise NoQuorum("no leader was found")

        return refuse if name == "RemoveMember" else handler

    async with (
        open_engine(tmp_path) as engine,
        open_services(engine, wrap=wrap) as address,
        Client(address, patience_seconds=1.0) as client,
    ):
        with trio.fail_after(30), pytest.raises(NoQuorum, match="no leader was found"):  # an attempt may take 60 s
            await client.remove_member("x")
    assert requests == 2


async def test_a_backup_is_made_by_a_member_that_is_up(tmp_path: Path) -> None:
    async with (
        open_engine(tmp_path) as engine,
        open_services(engine) as address,
        Client(f"unix:{tmp_path}/nobody", address, patience_seconds=5) as client,
    ):
        with trio.fail_after(60), (tmp_path / "b").open("wb") as file:
            assert await client.backup(file) > 0
