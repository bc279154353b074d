"""Removal of a running member."""

import pytest

from graft.member.cluster.changes import MembershipChanges
from graft.member.server import background
from tests.member.server.harness import Field
from tests.support.waiting import pause, until


@pytest.mark.slow
@pytest.mark.parametrize(
    "is_leader", [pytest.param(False, marks=pytest.mark.release), True], ids=["follower", "leader"]
)
async def test_a_member_confirms_its_own_removal(tmp_path, monkeypatch, is_leader):
    """The other members notice the new configuration before the leader has replied."""
    monkeypatch.setattr(background, "POLL_SECONDS", 0.01)
    field = Field(tmp_path, "abc")
    leader = "a" if is_leader else "b"
    async with field.together("abc") as serving, field.client("a", patience_seconds=5) as client:
        await client.transfer(leader)
        driver = type(serving[leader].member.host.driver)
        change_members = driver.change_members

        async def change_slowly(*arguments):
            await change_members(*arguments)
            await pause(0.1)

        monkeypatch.setattr(driver, "change_members", change_slowly)
        assert (await client.remove_member("a")).text == "a was removed"
        await until(lambda: "a was removed from the cluster" in field.ended.get("a", ""))


@pytest.mark.release
@pytest.mark.parametrize("role", ["voter", pytest.param("executor", marks=pytest.mark.release)])
async def test_a_member_that_misses_the_commit_of_its_removal_still_exits(tmp_path, monkeypatch, role):
    field = Field(tmp_path, "abc")
    async with field.together("abc") as serving, field.client("b") as client:
        await client.transfer("b")
        await client.set_role("a", role)
        unaware = serving["a"].member.changes
        monkeypatch.setattr(MembershipChanges, "is_committed", property(lambda changes: changes is not unaware))
        await client.remove_member("a")
        await until(lambda: "a was removed from the cluster" in field.ended.get("a", ""))
