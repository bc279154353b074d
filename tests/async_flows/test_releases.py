"""Calls that another release of an app has recorded."""

import asyncio
import collections
import dataclasses
import sys
import typing

import attrs
import msgspec
import pydantic
import pytest
import trio

import graft
from graft import approval, flow, signal, task
from graft.engine.driver import activations
from graft.statuses import FINAL
from graft.testing import play
from tests.async_flows.releases import release, releases  # noqa: F401
from tests.async_flows.sites import eviction, local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import ShopError, flaky
from tests.support.waiting import until

# ruff: noqa: F811

pytestmark = pytest.mark.usefixtures("releases")


def edited(old, new):
    return new if probe.values.get("is_edited") else old


async def ship(site, release="v2", is_edited=True):
    await site.cluster.settled()
    probe.values.update(release=release, is_edited=is_edited)
    await site.crash()


async def resume_after_edit(site, main, release="v2", **params):
    """Run a flow until it waits for `go`, and continue with the edit. Return the error with which it parks, if any."""
    await site.start(main, **params)
    await site.reach("go")
    await ship(site, release)
    await site.runs.signal("r", "go")
    return await parked_error(site)


async def parked_error(site):
    await until(lambda: site.runs.status("r") in FINAL or site.steps()["flow"].reason.startswith("gave up"))
    return site.steps()["flow"].error


@task
def record(*args, **kwargs):
    probe.calls.append("record")
    return repr((args, kwargs))


@task(arguments_may_change=True)
def summarize(document="", prompt=""):
    probe.calls.append("summarize")
    return f"{prompt} {document}"


@flow
async def calling():
    """Make the calls that the test has described, at once, and return their results."""
    results = await asyncio.gather(*edited(*probe.values["calls"])())
    await signal("go")
    return results


async def replay_calls(site, old, new, release="v2"):
    probe.values["calls"] = old, new
    return await resume_after_edit(site, calling, release)


# Added arguments and fields

Item = None

KINDS = {
    "dataclass": lambda fields: dataclasses.make_dataclass("Item", [(name, object, None) for name in fields]),
    "attrs": lambda fields: attrs.make_class("Item", {name: attrs.field(default=None) for name in fields}),
    "struct": lambda fields: msgspec.defstruct("Item", [(name, object, None) for name in fields]),
    "namedtuple": lambda fields: collections.namedtuple("Item", fields, defaults=[None] * len(fields)),
    "pydantic": lambda fields: pydantic.create_model("Item", **dict.fromkeys(fields, (typing.Any, None))),
}


def define_item(monkeypatch, kind, *fields):
    cls = KINDS[kind](fields)
    cls.__module__ = __name__
    monkeypatch.setattr(sys.modules[__name__], "Item", cls)


@task
def make_item():
    return Item(sku="made")


@flow
async def nesting():
    made = await make_item()
    first = await record(
        {"lines": [(Item(sku=Item(sku=1)), made)], "by number": {1: Item(sku=2)}}, **edited({}, {"x": 1})
    )
    await signal("go")
    return first, made.note


@pytest.mark.parametrize("kind", KINDS)
async def test_added_arguments_and_fields_are_ignored_at_any_depth(local, monkeypatch, kind):
    define_item(monkeypatch, kind, "sku")
    await local.start(nesting)
    await local.reach("go")
    define_item(monkeypatch, kind, "note", "sku")
    await ship(local)
    await local.runs.signal("r", "go")
    first, note = await local.result()
    assert ("note" in first, note, probe.calls) == (False, None, ["record"])


@dataclasses.dataclass
class Line:
    sku: object


@dataclasses.dataclass
class Other:
    sku: object


class Stock(pydantic.RootModel[dict[str, int]]):
    pass


@pytest.mark.parametrize(
    ("old", "new", "difference"),
    [
        ([Line(1)], [Line(2)], "`cart[0].sku` was 1, and is now 2"),
        (Line(1), Line(True), "`cart.sku` was 1, and is now true"),
        (Line(1), Other(1), "`cart` had the type"),
        ([Line(1)], [Line(1), Line(2)], "the length of `cart` was 1, and is now 2"),
        ({"a": 1}, {"a": 1, "b": 2}, "`cart.b` was absent, and is now 2"),
        ({"a": Line(1)}, {"a": Line(1), "b": 2}, "`cart` has gained the key 'b'"),
        (Stock({"a": 1}), Stock({"a": 1, "b": 2}), "`cart.root.b` was absent"),
    ],
    ids=["field", "type of a value", "class", "length", "key", "key next to a record", "key of a root model"],
)
async def test_any_other_difference_parks_the_run(local, old, new, difference):
    error = await replay_calls(local, lambda: [record(cart=old)], lambda: [record(added=1, cart=new)])
    assert "the release v1 called record(" in error.title
    assert difference in error.title
    assert "graft.patched" in error.detail


async def test_a_removed_argument_parks_the_run_until_a_rollback(local):
    error = await replay_calls(local, lambda: [record(a=1, b=2)], lambda: [record(a=1)])
    assert "`b` was 2, and is now absent" in error.title
    await ship(local, "v1", is_edited=False)
    await local.runs.retry("r")
    assert await local.result() == ["((), {'a': 1, 'b': 2})"]


async def test_another_task_of_the_same_name_does_not_match(local):
    assert await replay_calls(local, lambda: [record(prompt="a")], lambda: [summarize.using(name="record")("b", "a")])


@pytest.mark.parametrize("call", [record, summarize], ids=["added", "declared"])
async def test_within_one_release_arguments_must_match(local, call):
    error = await replay_calls(local, lambda: [call(document=1)], lambda: [call(document=1, prompt=2)], "v1")
    assert "`prompt` was absent, and is now 2" in error.title


async def test_an_added_secret_is_ignored(local, monkeypatch):
    monkeypatch.setenv("TOKEN", "a long secret")
    new = lambda: [record(a=1, token=graft.secret("token", env="TOKEN"))]  # noqa: E731
    assert await replay_calls(local, lambda: [record(a=1)], new) is None


async def test_a_spilled_argument_is_compared(local):
    text = "x" * (2 << 20)
    old = lambda: [make_length(Line(text))]  # noqa: E731
    assert await replay_calls(local, old, lambda: [make_length(Line(text), added=1)]) is None
    assert await local.result() == [len(text)]


@task
def make_length(line, added=0):
    return len(line.sku) + added


@task
async def hold(label, added="default"):
    await probe.gates["hold"].wait()
    probe.calls.append(f"hold {label} {added}")


@task
def release_hold(label, added="default"):
    probe.calls.append(f"undo {label} {added}")


@flow
async def holding():
    added = edited({}, {"added": "new"})
    await hold("a", **added).undo(release_hold, "a", **added)
    raise ShopError


async def test_an_unfinished_call_and_its_undo_keep_their_recorded_arguments(site):
    await site.start(holding)
    await site.reach("hold", "running")
    await ship(site)
    probe.open("hold")
    assert (await site.end()).error.type == "python.ShopError"
    assert probe.calls == ["hold a default", "undo a default"]


@flow
async def stepping():
    async def wait():
        if release() == "v1":
            await asyncio.Event().wait()
        return release()

    return await graft.step("ask", wait, key=edited("old", "new"), arguments_may_change=True)


async def test_an_unfinished_inline_step_finds_its_closure(local):
    await local.start(stepping)
    await local.reach("ask", "running")
    await ship(local)
    assert await local.result() == "v2"


@flow
async def looping():
    results = [await record(number, **edited({}, {"added": 1})) for number in range(30)]
    await signal("go")
    return len(set(results))


async def test_a_long_history_needs_few_pages(local, monkeypatch):
    await local.start(looping)
    await local.reach("go")
    await ship(local)
    starts = []
    read_page = activations.ActivationLookup.read_page
    monkeypatch.setattr(
        activations.ActivationLookup, "read_page", lambda lookup: starts.append(lookup._start) or read_page(lookup)
    )
    await local.runs.signal("r", "go")
    assert (await local.result(), len(probe.calls)) == (30, 30)
    assert starts == [None, 0, 1]


# Results are never exchanged


@pytest.mark.parametrize("page_size", [1, 1000])
@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (
            lambda: [record(1), record(2), record(2)],
            lambda: [record(2, x=0), record(2, x=0), record(1, x=0)],
            ["((2,), {})", "((2,), {})", "((1,), {})"],
        ),
        (
            lambda: [record(1), record(1, x=2)],
            lambda: [record(1, x=2), record(1, y=3)],
            ["((1,), {'x': 2})", "((1,), {})"],
        ),
        (
            lambda: [summarize("a", "old"), summarize("b", "old")],
            lambda: [summarize("b", "new"), summarize("a", "new")],
            ["old b", "old a"],
        ),
        (
            lambda: [summarize("edited"), summarize("same")],
            lambda: [summarize("same"), summarize("anew")],
            [" same", " edited"],
        ),
    ],
    ids=["reordered", "exact first", "declared", "declared, exact first"],
)
async def test_concurrent_calls_keep_their_results(local, monkeypatch, page_size, old, new, expected):
    monkeypatch.setattr(activations, "MAX_BATCH", page_size)
    assert await replay_calls(local, old, new) is None
    assert await local.result() == expected


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (lambda: [record(), record()], lambda: [record(x=1), record(x=2)]),
        (lambda: [record(x=1), record(y=2)], lambda: [record(x=1, y=2), record(x=1, y=2)]),
        (lambda: [summarize("a"), summarize("b")], lambda: [summarize("b!"), summarize("a!")]),
        (lambda: [summarize("a", 1), summarize("b", 2)], lambda: [summarize("b", 1), summarize("a", 2)]),
    ],
    ids=["equal before", "equal now", "all changed", "crossed"],
)
async def test_an_ambiguous_edit_parks_the_run(local, old, new):
    assert "it is unclear which" in (await replay_calls(local, old, new)).title


# `arguments_may_change`


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: summarize.using(effect="once")(), "the `once` step `summarize` cannot have"),
        (lambda: approval("Ship?", arguments_may_change=True), "only for tasks and inline steps"),
        (lambda: holding.using(arguments_may_change=True)(), "only for tasks and inline steps"),
        (lambda: record.using(arguments_may_change="yes")(), "invalid `arguments_may_change`"),
    ],
    ids=["once", "approval", "flow", "value"],
)
async def test_an_unsafe_declaration_is_refused(local, call, message):
    probe.values["calls"] = lambda: [call()], None
    assert message in (await local.fail(calling)).title


async def test_a_recorded_once_step_never_matches_other_arguments(local):
    relaxed = pay.using(effect="idempotent", arguments_may_change=True)
    assert "`order` was" in (await replay_calls(local, lambda: [pay("one")], lambda: [relaxed("two")])).title


@flow
def graph():
    return summarize("a"), record.using(arguments_may_change=True)()


def test_the_declaration_has_no_effect_in_a_def_flow():
    probe.reset()
    assert play(graph, real=True).status == "succeeded"


# Retries


@task(effect="once")
async def pay(ctx, order, added=None):
    await trio.lowlevel.checkpoint()
    probe.calls.append((ctx.idempotency_key, order[:5], added))
    if order.startswith("fails") and not probe.gates["fixed"].is_set():
        raise ShopError


@flow
async def paying():
    errors = []
    # The later arguments are stored as deltas of the first.
    for order in ("fails", "works"):
        try:
            await pay(order + "." * 2000, **edited({}, {"added": "new"}))
        except ShopError as error:
            errors.append(error)
    if errors:
        raise errors[0]
    await signal("go")


async def test_a_retry_keeps_the_results_and_the_keys_of_calls_that_have_gained_arguments(site, eviction, monkeypatch):
    monkeypatch.setattr(activations, "MAX_BATCH", 1)
    await site.fail(paying)
    await ship(site)
    probe.open("fixed")
    await site.runs.retry("r")
    await site.reach("go")
    await ship(site, "v3")
    await site.runs.signal("r", "go")
    await site.result()
    assert probe.calls == [("r:pay", "fails", None), ("r:pay-2", "works", None), ("r:pay", "fails", "new")]


@flow
async def mailing():
    try:
        text = await flaky("fetched")
    except ShopError as error:
        failure = error
    else:
        return await summarize(text)
    await summarize("nothing")
    raise failure


async def test_a_retry_does_not_give_a_kept_result_to_other_arguments(local):
    await local.fail(mailing)
    await ship(local)
    probe.open("fixed")
    await local.runs.retry("r")
    assert await local.result() == " fetched"


# Approvals


@flow
async def approving():
    by = edited(["name:ann", "name:bob"], probe.values["by"])
    if by is not None:
        await approval("go", "Ship?", **({"by": by} if by else {}))
    return "shipped"


async def retry_rejected(site):
    await site.start(approving)
    await site.reach("go")
    await site.runs.reject("r", "go", by="ann")
    await site.end()
    await ship(site)
    await site.runs.retry("r")


WEAKER = pytest.mark.parametrize("by", [None, [], ["name:ann", "name:eve"]], ids=["dropped", "open", "wider"])


@WEAKER
async def test_a_release_cannot_weaken_a_recorded_approval(local, by):
    probe.values["by"] = by
    await local.start(approving)
    await local.reach("go")
    await ship(local)
    await local.runs.approve("r", "go", by="ann")
    title = (await parked_error(local)).title
    assert "called go(" in title
    assert "was absent" not in title


@WEAKER
async def test_a_retry_cannot_weaken_an_approval_that_it_asks_for_again(local, by):
    probe.values["by"] = by
    await retry_rejected(local)
    assert "does not restrict that to name:ann, name:bob" in (await parked_error(local)).title


async def test_a_retry_may_narrow_an_approval(local):
    probe.values["by"] = ["name:ann"]
    await retry_rejected(local)
    await local.reach("go-2")
