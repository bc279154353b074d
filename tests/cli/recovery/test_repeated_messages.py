"""A retry names what it repeats: the messages that it delivers again, and the code from before an edit."""

import pytest

ORDER = """
    from pathlib import Path

    from graft import flow, signal, task

    @task
    def reserve() -> None: ...

    @task
    def release() -> None: ...

    @task
    def book(amount: int) -> int:
        if Path("down").exists():
            raise OSError("the ledger is down")
        return amount

    @flow
    async def order() -> list[int]:
        await reserve().undo(release)
        paid = []
        while sum(paid) < 200:
            paid.append(await book(await signal("paid", returns=int)))
        return paid
"""
DELIVERED = "the retry delivers the signal `paid` (sent"
EQUAL = "an equal message"


@pytest.fixture
def fail_order(graft, write, tmp_path):
    def fail_order(source=ORDER):
        write("flow.py", source)
        (tmp_path / "down").touch()
        assert graft("run", "flow.py:order", "--id", "r").code == 3
        assert graft("signal", "r", "paid", "50").code in (1, 3)
        (tmp_path / "down").unlink()

    return fail_order


@pytest.mark.release
def test_a_retry_names_its_messages_and_an_equal_one_warns_once(graft, write, fail_order):
    fail_order()
    write("fixed.py", ORDER)
    for command in ("upgrade r --to fixed.py:order --plan", "retry r --plan", "retry r --quiet"):
        text = graft(*command.split()).err
        assert DELIVERED in text
        assert "received by paid) again" in text
        assert "--from" in text
    assert EQUAL not in graft("signal", "r", "paid", "20").err
    assert EQUAL in graft("signal", "r", "paid", "50", "--json").err
    assert EQUAL not in graft("signal", "r", "paid", "50", "--json").err


@pytest.mark.release
def test_a_dropped_message_can_be_resent_without_a_warning(graft, fail_order):
    fail_order()
    text = graft("retry", "r", "--from", "paid").err
    assert "the retry drops" in text
    assert DELIVERED not in text
    assert EQUAL not in graft("signal", "r", "paid", "50").err


@pytest.mark.release
def test_a_bulk_retry_names_the_messages(graft, fail_order):
    fail_order()
    assert f"run r: {DELIVERED}" in graft("retry", "--all", "--yes").err


@pytest.mark.release
def test_the_retry_of_a_parked_run_names_the_messages(graft, fail_order):
    fail_order(ORDER.replace("@flow", '@flow(on_error="park")'))
    assert DELIVERED not in graft("retry", "r", "--plan").err
    text = graft("retry", "r", "--from", "reserve").err
    assert DELIVERED in text
    assert "graft reject" in text
    assert EQUAL in graft("signal", "r", "paid", "50").err


def test_the_retry_of_a_parent_names_the_messages_of_its_child(graft, write, tmp_path):
    parent = """
    @flow
    async def parent() -> list[int]:
        child = await graft.astart(order, id="child")
        await child.signal("paid", 200)
        return await child.result()
    """
    write("flow.py", f"    import graft{ORDER}{parent}")
    (tmp_path / "down").touch()
    assert graft("run", "flow.py:parent", "--id", "r").code == 1
    assert "received by paid) of run child again" in graft("retry", "r", "--plan").err


@pytest.mark.parametrize(
    ("file", "source", "flow"),
    [
        ("flow.toml", "[nodes.a]\nrun = 'exit 1'", "flow.toml"),
        (
            "flow.py",
            "from graft import flow\n@flow\nasync def order():\n    raise ValueError('exit 1')",
            "flow.py:order",
        ),
    ],
    ids=["toml", "python"],
)
def test_a_failed_retry_of_a_changed_flow_recommends_an_upgrade(graft, write, file, source, flow):
    write(file, source)
    assert graft("run", file, "--id", "r", "--data", "runs").code == 1
    assert "  graft retry r" in graft("retry", "r", "--data", "runs").err
    write(file, source.replace("exit 1", "exit 0"))
    summary = graft("retry", "r", "--force", "--data", "runs").err.partition("graft show r")[2]
    assert f"graft upgrade r --to {flow} --data runs" in summary
    assert "graft retry" not in summary


def test_a_retry_names_the_signals_that_are_still_unread(graft, write):
    nodes = "gate.wait = 'approval'\nfail = { run = 'false', needs = ['gate'] }\n"
    write("flow.toml", f"[nodes]\n{nodes}x = {{ wait = 'signal', signal = 'pay', needs = ['fail'] }}")
    assert graft("run", "flow.toml", "--id", "r").code == 3
    assert graft("signal", "r", "pay", "5").code in (0, 3)
    assert graft("approve", "r/gate").code == 1
    for command in ("retry r --plan", "retry r --quiet"):
        assert "keeps the unread signal pay" in graft(*command.split()).err


def test_an_async_flow_gets_its_unread_signal_after_a_retry(graft, write, tmp_path):
    write("flow.py", ORDER.replace("paid = []", 'paid = [await book(await signal("go", returns=int))]'))
    (tmp_path / "down").touch()
    assert graft("run", "flow.py:order", "--id", "r").code == 3
    graft("signal", "r", "paid", "50")
    assert graft("signal", "r", "go", "150").code == 1
    (tmp_path / "down").unlink()
    retry = graft("retry", "r")
    assert "keeps the unread signal paid" in retry.err
    assert retry.code == 0
