"""Members find each other after address changes and early crashes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from graft.errors import UsageError
from graft.member.server import process
from graft.use_cases.connections.data_directory import has_owner
from tests.member.server.harness import Field
from tests.support.waiting import pause, until


@pytest.fixture
def field(tmp_path: Path) -> Field:
    return Field(tmp_path, "abcd")


async def test_cluster_restarts_with_all_addresses_changed(field: Field) -> None:
    """Regression test: with only stale stored addresses, no leader was ever elected."""
    with trio.fail_after(60):
        for _ in range(2):
            async with field.together("abc") as serving:
                assert all(server.member.host.driver.leader for server in serving.values() if server.member)
            for name in "abc":
                field.move(name)


async def test_member_rejoins_after_the_others_have_moved(field: Field) -> None:
    """It has the smallest ID and must dial, but knows only stale addresses until the leader contacts it."""
    async with field.together("abc"):
        pass
    old = list(field.address.values())
    with trio.fail_after(60):
        field.move("b")
        field.move("c")
        async with field.together("bc"), field.open("a", **{"discovery.peers": old}) as server:
            assert server.member.host.driver.leader in {"b", "c"}


async def test_member_that_crashed_after_joining_remembers_its_peers(
    field: Field, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An operator added it, so it has no configured peers, and the leader that knew its address is gone."""
    real = process._make_member

    def die(parts: Any, worker: Any) -> Any:
        if parts.serving.identity.member == "a":
            raise InterruptedError
        return real(parts, worker)

    monkeypatch.setattr(process, "_make_member", die)
    with trio.fail_after(60):
        async with field.together("bc"), trio.open_nursery() as nursery:

            async def join() -> None:
                with pytest.RaisesGroup(InterruptedError, allow_unwrapped=True, flatten_subgroups=True):
                    async with field.open("a", **{"discovery.peers": []}):
                        raise AssertionError("it did not die")

            nursery.start_soon(join)
            async with field.client("b") as client:
                await until(lambda: client.add_member("a", field.address["a"]))
        monkeypatch.setattr(process, "_make_member", real)
        async with field.together("bc"), field.open("a", **{"discovery.peers": []}) as server:
            assert server.member.host.driver.leader in {"b", "c"}


async def test_a_leader_reaches_a_new_member_whose_address_it_never_got(field: Field) -> None:
    """This happens when the admitting leader fails before the new member registers."""
    with trio.fail_after(90):
        async with field.together("abc") as serving:
            for server in serving.values():
                assert server.member is not None
                server.member.changes._report_address = lambda member, address: None  # type: ignore[method-assign]
            async with field.open("d") as joined:
                await until(lambda: any(m.id == "d" and m.role == "voter" for m in joined.member.configuration.members))


@pytest.mark.parametrize("founders", ["abc", "bc"])
async def test_a_member_that_died_before_anything_was_applied_finds_the_others(
    field: Field, monkeypatch: pytest.MonkeyPatch, founders: str
) -> None:
    """A founder or joiner with the smallest ID must dial, but its log holds only IDs and no addresses."""
    real = process._make_member

    def die(parts: Any, worker: Any) -> Any:
        if parts.serving.identity.member == "a":
            raise InterruptedError
        return real(parts, worker)

    async def keep(name: str) -> None:
        async with field.open(name, founders):
            await trio.sleep_forever()

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            for name in "bc":
                nursery.start_soon(keep, name)
            monkeypatch.setattr(process, "_make_member", die)
            with pytest.RaisesGroup(InterruptedError, allow_unwrapped=True, flatten_subgroups=True):
                async with field.open("a", founders if "a" in founders else ()):
                    raise AssertionError("it did not die")
            monkeypatch.setattr(process, "_make_member", real)
            async with field.open("a") as serving:  # waits for a leader, which may be itself
                assert serving.member.host.driver.leader is not None
            nursery.cancel_scope.cancel()


async def test_adding_an_unreachable_member_reports_its_address(field: Field) -> None:
    """Regression test: the client reported this as a failure of its own connection."""
    with trio.fail_after(60):
        async with field.open("a", "a"), field.client("a") as client:
            with pytest.raises(
                UsageError, match=f"cannot invite b to join: {field.address['b']}: cannot connect"
            ) as caught:
                await client.add_member("b", field.address["b"], "voter")
    assert field.address["a"] not in str(caught.value)


async def test_restarted_member_reconnects_without_backoff(field: Field) -> None:
    """The member with the smaller id dials with backoff, so the other one must announce its return."""
    backoff = {"transport.reconnect_min": "60s", "transport.reconnect_max": "300s"}
    async with field.together("abc", **backoff):
        field.scopes["c"].cancel()
        await until(lambda: not has_owner(str(field.base / "c")))
        await pause(0.5)  # the others fail to reconnect
        with trio.fail_after(25):  # jitter shortens the backoff to 30 s at most
            async with field.open("c", **backoff) as restarted:
                assert restarted.has_joined
