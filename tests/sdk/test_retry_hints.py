"""The hint of a failed run's exception can be pasted, and says what a retry does to a `once` step."""

import pytest

import graft


def find():
    return False


@graft.task
async def fail(is_lost: bool):
    raise TimeoutError if is_lost else ValueError


@graft.flow
async def order(effect: str, is_lost: bool, has_check: bool):
    options = {"effect": effect} if effect else {}
    if has_check:
        options["check"] = find
    await fail.using(**options)(is_lost)


def hint_of(effect="", *, is_lost=False, has_check=False):
    with pytest.raises(graft.RunFailed) as raised:
        graft.run(order, {"effect": effect, "is_lost": is_lost, "has_check": has_check}, id="r")
    return raised.value.hint


@pytest.fixture(autouse=True)
def store(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield
    graft.shutdown()


def test_the_hint_can_be_pasted():
    exec(hint_of().split("`")[1], {"graft": graft})
    with pytest.raises(graft.RunFailed):
        graft.get_run("r").result()


@pytest.mark.parametrize("has_check", [False, True])
def test_the_hint_warns_of_a_repeated_effect(has_check):
    assert ("may have had its effect" in hint_of("once", has_check=has_check)) != has_check


def test_a_lost_response_blocks_the_run_instead_of_suggesting_a_retry():
    with pytest.raises(graft.RunBlocked, match="it may have happened"):
        hint_of("once", is_lost=True)
