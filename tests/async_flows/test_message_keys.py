"""Messages with a misspelled key, whose field would silently get its default."""

from dataclasses import dataclass, field
from typing import Literal, NotRequired, TypedDict

import msgspec
import pydantic
import pytest
from pydantic.alias_generators import to_camel

import graft
from graft import flow, signal
from graft.async_flows import events
from graft.plan.misspellings import describe_misspellings, find_misspellings_by_type
from graft.usercode.message_keys import find_misspellings
from graft.usercode.typed_arguments import convert_result
from graft.values import Decoder
from tests.async_flows.sites import eviction, local, probe, steady_clock  # noqa: F401
from tests.async_flows.tasks import gated
from tests.async_flows.test_effects import warnings  # noqa: F401
from tests.async_flows.test_interaction import ask

# ruff: noqa: F811


@dataclass(frozen=True)
class Refund:
    cents: int = 0
    dry_run: bool = False


class Table(TypedDict):
    dry_run: NotRequired[bool]


class Renamed(msgspec.Struct, rename="camel"):
    dry_run: bool = False


class Model(pydantic.BaseModel):
    dry_run: bool = False
    refund: Refund | None = None


class Camel(Model):
    model_config = pydantic.ConfigDict(alias_generator=to_camel)


class Lenient(Model):
    @pydantic.model_validator(mode="before")
    @classmethod
    def accept_old_name(cls, data):
        return {"dry_run": data["dryrun"]}


@dataclass
class Batch:
    kind: Literal["batch"]
    refunds: list[Refund] = field(default_factory=list)


@dataclass
class Other:
    kind: Literal["other"]
    dryrun: bool = False


@pytest.mark.parametrize(
    ("kind", "payload", "expected"),
    [
        (Refund, {"Dry-Run": True}, [("Dry-Run", "dry_run")]),
        (Refund, {"dry_rn": True}, [("dry_rn", "dry_run")]),
        (Refund, {"livemode": True}, []),
        (Refund, {"dryrun": True, "dry_run": True}, []),
        (Table, {"dryrun": True}, [("dryrun", "dry_run")]),
        (Renamed, {"dry_run": True}, [("dry_run", "dryRun")]),
        (Renamed, {"dryRun": True}, []),
        (Model, {"dryRun": True}, [("dryRun", "dry_run")]),
        (Model, {"refund": {"dryrun": True}}, [("refund.dryrun", "dry_run")]),
        (Camel, {"dryRun": True, "refund": {"dryRun": True}}, []),
        (Camel, {"dryrun": True}, [("dryrun", "dryRun")]),
        (Lenient, {"dryrun": True}, []),
        (pydantic.RootModel[list[Model]], [{"dryrun": True}], [("[0].dryrun", "dry_run")]),
        (dict[str, Refund | None], {"a": None, "b": {"dryrun": True}}, [("b.dryrun", "dry_run")]),
        (frozenset[Refund], [{"dryrun": True}], [("[0].dryrun", "dry_run")]),
        (Batch | Other, {"kind": "batch", "refunds": [{"dryrun": True}]}, [("refunds[0].dryrun", "dry_run")]),
        (Batch | Other, {"kind": "other", "dryrun": True}, []),
        (dict, {"dryrun": True}, []),
    ],
)
def test_keys_that_resemble_an_omitted_field(kind, payload, expected):
    assert list(find_misspellings(kind, payload, convert_result(kind, payload, Decoder()))) == expected


def test_the_type_in_a_plan_shows_misspellings_too():
    refund = ("record", (("cents", "int"), ("dry_run", ("optional", "bool"))))
    batch = ("table", ("list", ("optional", refund)))
    assert next(find_misspellings_by_type(batch, {"a": [None, {"cents": 1, "dryRun": True}]})).path == "a[1].dryRun"
    assert not list(find_misspellings_by_type(refund, {"cents": 1, "livemode": True}))
    both = describe_misspellings(find_misspellings_by_type(refund, {"_cents": 1, "dryrun": True}))
    assert both == "unknown field `_cents`; did you mean `cents`? unknown field `dryrun`; did you mean `dry_run`?"
    either = ("union", refund, ("record", (("dryrun", "bool"),)))
    assert not list(find_misspellings_by_type(either, {"cents": 1, "dryrun": True}))


def test_the_search_for_typos_in_a_large_message_is_limited():
    refunds = ("list", ("record", (("dry_run", ("optional", "bool")),)))
    message = [*[{"id": 1}] * 1000, {"dry_rn": True}, {"dryRun": True}]
    assert list(find_misspellings_by_type(refunds, message)) == [("[1001].dryRun", "dry_run")]


@flow
def refunds_in_a_dag():
    return signal("batch", returns=Batch).after(signal("go")).kind


@pytest.mark.parametrize("key", ["dryRun", "dry_rn"])
@pytest.mark.parametrize("order", [("go", "batch"), ("batch", "go")])
async def test_a_misspelled_nested_field_in_the_signal_of_a_dag_gets_a_warning(local, key, order):
    await local.start(refunds_in_a_dag)
    for name in order:
        await local.runs.signal("r", name, {"kind": "batch", "refunds": [{key: True}]})
    await local.result()
    warning = f"unknown field `refunds[0].{key}`; did you mean `dry_run`?"
    assert any(warning in event.reason for event in local.runs.events("r"))


@flow
async def refunds(kind: str):
    await gated("busy")
    returns = {"dataclass": Refund, "model": Model, "table": Table}[kind]
    received = await signal("refund", returns=returns)
    await signal("end")
    return received.get("dry_run", False) if kind == "table" else received.dry_run


@pytest.mark.parametrize("kind", ["dataclass", "model", "table"])
@pytest.mark.parametrize("is_early", [False, True])
async def test_a_misspelled_signal_is_delivered_with_one_warning(local, warnings, kind, is_early):
    await local.start(refunds, kind=kind)
    if not is_early:
        probe.open("busy")
        await local.reach("refund")
    await local.runs.signal("r", "refund", {"dryrun": True})
    probe.open("busy")
    await local.reach("end")
    await local.crash()
    await local.runs.signal("r", "end", None)
    assert await local.result() is False
    (warning,) = warnings
    assert "unknown field `dryrun`; did you mean `dry_run`?" in warning


async def test_a_signal_that_an_earlier_release_has_refused_stays_refused_in_a_replay(local, monkeypatch):
    record = events.EventDecoder._record_conversion

    def refuse(decoder, call, value):
        return record(decoder, call, value if value.dry_run else events.RefusedMessage("unknown field"))

    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(events.EventDecoder, "_record_conversion", refuse)
        await local.start(refunds, kind="dataclass")
        await local.runs.signal("r", "refund", {"dryrun": True})
        probe.open("busy")
        await local.reach("refund", "skipped")
        await local.runs.signal("r", "refund", {"dry_run": True})
        await local.reach("end")
    await local.crash()
    await local.runs.signal("r", "end", None)
    assert await local.result() is True


@flow
async def serves():
    seen = []
    async for request in graft.requests("refund", Model):
        seen.append(request.data.dry_run)
        await request.reply(seen)


@pytest.mark.parametrize("key", ["dry_rn", "_dry_run"])
async def test_a_misspelled_request_is_delivered_with_one_warning(local, eviction, warnings, key):
    await local.start(serves)
    assert await ask(local, "refund", {key: True}, "1") == [False]
    await local.crash()
    assert await ask(local, "refund", {"dry_run": True}, "2") == [False, True]
    (warning,) = warnings
    assert "test_message_keys.py:" in warning
    assert f"unknown field `{key}`; did you mean `dry_run`?" in warning
