"""Matching of calls on replay, and the errors for calls that do not match."""

import asyncio
import dataclasses
import itertools
import random
import re
import sys
import urllib.error
import uuid
from enum import Enum

import pydantic
import pytest

import graft
from graft import flow, shell, signal, sleep, task
from graft.async_flows.replay import divergence
from graft.engine.driver.activations import Activations
from tests.async_flows.sites import eviction, local, probe, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo, flaky
from tests.support.waiting import until

# ruff: noqa: F811


async def parked_error(site, main, **params):
    await site.start(main, **params)
    await site.reach("go")
    await site.crash()
    probe.values["is_replay"] = True
    await site.runs.signal("r", "go")
    return (await site.reach("flow", reason="gave up")).error


# Results that are passed on


class Model:
    """An object whose pickle differs each time it is loaded, as it does between processes if it holds a set."""

    loads = itertools.count()

    def __init__(self, weight, padding):
        self.weight, self.padding = weight, b"." * padding

    def __setstate__(self, state):
        vars(self).update(state, cache=next(self.loads))


@task(pickle=True)
def train(weight, padding=0):
    return Model(weight, padding), {"score": 1}


@task(pickle=True)
def predict(models):
    return [model.weight for model in models]


@flow
async def training(padding: int):
    (first, _), (second, _) = await train(1, padding), await train(2, padding)
    weights = await predict([first, second]), await predict([second])
    await signal("go")
    return weights


@pytest.mark.parametrize("padding", [0, 100_000], ids=["inline", "blob"])
async def test_a_pickle_that_is_passed_on_matches_however_it_encodes(local, eviction, padding):
    await local.start(training, padding=padding)
    await local.reach("go")
    await local.crash()
    await local.runs.signal("r", "go")
    assert await local.result() == ([1, 2], [2])


@flow
async def tuning():
    model, _ = await train(1)
    model.weight = 5
    return await predict([model])


async def test_a_result_that_the_flow_has_changed_is_passed_with_the_change(local):
    assert await local.run(tuning) == [5]


@flow
async def exchanging():
    (first, _), (second, _) = await train(1), await train(2)
    await predict([second if probe.values.get("is_replay") else first])
    await signal("go")


async def test_another_result_does_not_match(local):
    assert "`models[0]`, which is" in (await parked_error(local, exchanging)).title


class Message(pydantic.BaseModel):
    text: str


@task
def complete(messages):
    return [Message(text=f"reply {len(messages)}")]


@flow
async def chat():
    messages = []
    for _ in range(2):
        messages += await complete(messages)
    await signal("go")
    return [message.text for message in messages], hasattr(messages[1], "refusal")


async def test_results_match_after_a_library_has_added_a_field(local, monkeypatch):
    await local.start(chat)
    await local.reach("go")
    newer = pydantic.create_model("Message", text=str, refusal=(str | None, None), __module__=__name__)
    monkeypatch.setattr(sys.modules[__name__], "Message", newer)
    await local.crash()
    await local.runs.signal("r", "go")
    assert await local.result() == (["reply 0", "reply 1"], True)


# Typed messages


class Status(Enum):
    NEW = 1
    PAID = 2


class Payment(pydantic.BaseModel):
    status: Status
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)


@flow
async def paying(is_request: bool = False):
    if is_request:
        payment = (await anext(graft.requests("pay", Payment))).data
    else:
        payment = await signal("pay", returns=Payment)
    await echo(payment)
    await flaky("ship")
    return payment


@pytest.mark.parametrize("is_request", [False, True])
async def test_a_message_is_converted_once(local, eviction, is_request):
    await local.start(paying, is_request=is_request)
    if is_request:
        await local.runs.request("r", "pay", {"status": 2}, "1")
    else:
        await local.runs.signal("r", "pay", {"status": 2})
    await local.end()
    await local.crash()
    probe.open("fixed")
    await local.runs.retry("r")
    assert probe.calls[0] == await local.result()
    assert probe.calls[1:] == ["ship", "ship"]


async def test_a_wait_that_runs_again_converts_its_new_message(local):
    await local.start(paying)
    await local.runs.signal("r", "pay", {"status": 2})
    await local.end()
    probe.open("fixed")
    await local.runs.retry("r", "pay")
    await local.runs.signal("r", "pay", {"status": 1})
    assert (await local.result()).status is Status.NEW


async def test_a_coroutine_is_replayed_if_another_conversion_was_recorded(local, monkeypatch):
    validate, other = Activations.validate, uuid.UUID(int=7)

    def from_another_worker(self, scope, data, *rest):
        if b'"conversions"' in data:
            data = re.sub(rb"[0-9a-f-]{36}", str(other).encode(), data)
        return validate(self, scope, data, *rest)

    monkeypatch.setattr(Activations, "validate", from_another_worker)
    await local.start(two_messages)
    await local.reach("go")
    await local.runs.signal("r", "pay", {"status": 2})
    await until(lambda: local.steps()["pay"].status == "succeeded" and local.steps()["flow"].status == "waiting")
    await local.runs.signal("r", "go")
    assert await local.result() == other


@flow
async def two_messages():
    payment, _ = await asyncio.gather(signal("pay", returns=Payment), signal("go"))
    return payment.id


# Values and exceptions that used to park a correct flow


@dataclasses.dataclass
class Tags(list):
    owner: str


@task
def tags():
    return Tags("ada")


@flow
async def tagged():
    return await tags()


async def test_a_record_that_inherits_content_is_refused_where_it_is_produced(local):
    assert "what it inherits from `list`" in (await local.fail(tagged)).title


@task
def throttled():
    with urllib.error.HTTPError("https://example.com", 429, "slow down", {}, None) as error:
        raise error


@flow
async def download():
    await throttled()


@flow
async def patient():
    try:
        await download()
    except urllib.error.HTTPError as error:
        return error.code


async def test_an_exception_that_delegates_to_an_unrecorded_field_leaves_a_sub_flow(local):
    assert await local.run(patient) == 429


class BatchError(ExceptionGroup):
    def __new__(cls, errors, code):
        return super().__new__(cls, "batch", errors)


@task
def batch():
    raise BatchError([KeyError("a")], 7)


@flow
async def batching():
    try:
        await batch()
    except BatchError as error:
        return error.args[0] == list(error.exceptions), error.args[1]


async def test_a_group_with_its_own_constructor_keeps_its_arguments(local):
    assert await local.run(batching) == (True, 7)


Patch = pydantic.create_model("Patch", **dict.fromkeys("abcdefgh", (int, 0)))


@task
def load_patch():
    return Patch(**dict.fromkeys("gfedcba", 1))


@flow
async def patching():
    patch = await load_patch()
    return "".join(patch.model_fields_set), len(patch.model_copy(update={"h": 1}).model_dump(exclude_unset=True))


async def test_the_fields_that_are_set_have_the_same_order_in_every_process(local):
    assert await local.run(patching) == ("abcdefg", 8)


# Sleeps


@flow
async def jittered(is_asyncio: bool):
    async def branch(name):
        await echo(name)
        await (asyncio.sleep if is_asyncio else sleep)(random.choice([1, 2, 3] if is_asyncio else [0, 1]))
        return await echo((name, graft.now()))

    return await asyncio.gather(*map(branch, "abcdef"))


@pytest.mark.parametrize("is_asyncio", [False, True])
async def test_a_sleep_keeps_its_recorded_length(local, eviction, is_asyncio):
    woken = await local.run(jittered, is_asyncio=is_asyncio)
    assert sorted(call for call in probe.calls if isinstance(call, tuple)) == woken


@flow
async def changing_deadline():
    with graft.move_on_after(2 if probe.values.get("is_replay") else 1):
        await sleep(60)
    await signal("go")


async def test_the_length_of_a_deadline_must_match(local):
    assert "it called deadline(1)" in (await parked_error(local, changing_deadline)).title


# The first difference


@dataclasses.dataclass
class Order:
    address: str
    id: uuid.UUID


LONG = "12 St James's Square, Westminster " * 10
CHANGES = {
    "field": (
        Order(LONG, uuid.UUID(int=1)),
        Order(LONG, uuid.UUID(int=2)),
        '`value.id` was "00000000-0000-0000-0000-000000000001", and is now "00000000-0000-0000-0000-000000000002"',
    ),
    "text": (LONG + "a", LONG + "b", '`value` was …Square, Westminster a", and is now …Square, Westminster b"'),
    "item": ({"rows": [LONG]}, {"rows": [LONG, 2]}, "`value.rows[1]` was absent, and is now 2"),
    "type": ([LONG], (LONG,), "`value` had the type list, and now has tuple"),
    "number": ([LONG, 1], [LONG, 1.0], "`value[1]` was 1, and is now 1.0"),
    "spilled": (["x" * (2 << 20), 1], ["x" * (2 << 20), 2], "`value[1]` was 1, and is now 2"),
}


@flow
async def changing(case: str):
    is_replay = probe.values.get("is_replay", False)
    if case == "command":
        await shell("true", env={"LONG": LONG, "MODE": "new" if is_replay else "old"})
    else:
        await echo(CHANGES[case][is_replay])
    await signal("go")


@pytest.mark.parametrize("case", CHANGES)
async def test_a_divergence_shows_the_first_difference(local, case):
    error = await parked_error(local, changing, case=case)
    assert f"{CHANGES[case][2]}; earlier, " in error.title


async def test_a_divergence_shows_the_option_of_a_command_that_differs(local):
    error = await parked_error(local, changing, case="command")
    assert 'history: `env` was "old", and is now "new"; earlier' in error.title


async def test_a_divergence_names_a_changed_python_version(local, monkeypatch):
    monkeypatch.setattr(divergence, "PYTHON_VERSION", 311)
    await local.start(changing, case="field")
    await local.reach("go")
    await local.crash()
    monkeypatch.setattr(divergence, "PYTHON_VERSION", 312)
    probe.values["is_replay"] = True
    await local.runs.signal("r", "go")
    error = (await local.reach("flow", reason="gave up")).error
    assert error.title.endswith("it was recorded on Python 3.11, and this is Python 3.12")
    assert "finish the run on Python 3.11" in error.detail
