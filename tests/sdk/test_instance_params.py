"""An instance passed as a param arrives as in a function call: equal, with its type, and not validated again."""

import dataclasses
import json
import re
from datetime import datetime
from decimal import Decimal
from http import HTTPStatus
from typing import Annotated

import attrs
import pydantic
import pytest
from hypothesis import Phase, assume, given, settings
from hypothesis import strategies as st

import graft
from graft.errors import InvalidParams, RunConflict
from graft.plan.spilled import is_spilled
from graft.plan.tags import TAG, escape_input
from graft.plan.validators import has_validators
from graft.programs.dag_builder import inspection
from graft.sdk.loading import LoadedFlow
from graft.sdk.params import prepare_params
from graft.use_cases.flows.values import earlier_params, load_params
from graft.usercode.typed_arguments import convert_typed
from graft.values import Decoder
from graft_dsl import compile_documents
from graft_dsl.python.builder import build_object
from tests.values.test_type_hints import BERLIN, DATETIMES, TYPED_VALUES, containers


class Price(pydantic.BaseModel):
    amount: int
    remark: str = pydantic.Field("none", exclude=True)

    @pydantic.field_validator("amount")
    @classmethod
    def to_cents(cls, euros):
        return euros * 100


class Offer(Price):
    until: datetime | None = None


@dataclasses.dataclass
class Doubled:
    n: int

    def __post_init__(self):
        self.n *= 2


@attrs.frozen
class Converted:
    n: int = attrs.field(converter=lambda n: n + 1)


@pydantic.dataclasses.dataclass
class Checked:
    n: Annotated[int, pydantic.AfterValidator(lambda n: n + 1)]


REFUSED_BY_THE_PLAN = "more than a century|expected date such|expected record, got list"
NUMBERS = st.integers(0, 9)
WITH_RULES = st.sampled_from(
    [
        (Price, st.builds(Price, amount=NUMBERS, remark=st.just("rush"))),
        (Price, st.builds(Offer, amount=NUMBERS, until=DATETIMES)),
        (pydantic.HttpUrl, st.just(pydantic.HttpUrl("http://localhost/a"))),
        (pydantic.AwareDatetime, st.just(datetime(2026, 3, 28, tzinfo=BERLIN))),
        *((cls, st.builds(cls, NUMBERS)) for cls in (Doubled, Converted, Checked)),
    ]
)
VALIDATED_VALUES = (WITH_RULES | WITH_RULES.flatmap(containers)).flatmap(
    lambda typed: st.tuples(st.just(typed[0]), typed[1])
)


def flow_of(annotation):
    def order(given):
        graft.value(1)

    order.__annotations__ = {"given": annotation}
    return graft.flow(order)


def received(annotation, value, directory):
    """Return what the validator, or else an annotated task, gets. Only the engine is left out."""
    flow = flow_of(annotation)
    hooks = attrs.evolve(inspection(), target_of=lambda _: "flows:validator")
    program = LoadedFlow.of(compile_documents(build_object(flow, directory, hooks), directory), flow).program
    sent = prepare_params(program, flow, {"given": value}, directory)
    if sent.error:
        raise sent.error
    stored = load_params(sent.params, directory) if is_spilled(sent.params["given"]) else escape_input(sent.params)
    if has_validators(program.plan):
        return flow.validators.given.validate(stored["given"])
    return convert_typed(annotation, stored["given"], Decoder(), None)


@pytest.mark.release
@settings(max_examples=150, deadline=None, phases=[Phase.generate], report_multiple_bugs=False)
@given(TYPED_VALUES | VALIDATED_VALUES)
def test_params_arrive_as_in_a_function_call(tmp_path_factory, typed):
    annotation, value = typed
    try:
        arrived = received(annotation, value, tmp_path_factory.getbasetemp())
    except InvalidParams as error:
        assume(not re.search(REFUSED_BY_THE_PLAN, error.message))
        raise
    assert repr(arrived) == repr(value)


@pytest.mark.parametrize(("cls", "expected"), [(Doubled, 2), (Converted, 2), (Checked, 2)])
def test_json_goes_through_the_rules_of_its_class_once(tmp_path, cls, expected):
    assert received(cls, {"n": 1}, tmp_path).n == expected


def test_json_that_resembles_an_instance_is_validated(tmp_path):
    forged = {TAG: {"codec": "pydantic.model", "type": f"{__name__}:Price", "value": {"amount": 1, "remark": ""}}}
    with pytest.raises(InvalidParams, match="amount: Field required"):
        received(Price, forged, tmp_path)
    with pytest.raises(InvalidParams, match="greater than 0"):
        received(pydantic.PositiveInt, 0, tmp_path)


def test_a_malformed_decimal_is_refused(tmp_path):
    with pytest.raises(InvalidParams, match=r"`given.a`: expected a decimal number"):
        received(dict[str, Decimal], {"a": "1,50"}, tmp_path)


def test_a_secret_param_is_refused_if_steps_would_see_other_values(tmp_path):
    class Session(pydantic.BaseModel):
        id: int = pydantic.Field(default_factory=iter(range(99)).__next__)

    assert received(Annotated[Price, graft.Param(secret=True)], {"amount": 5}, tmp_path).amount == 500
    with pytest.raises(InvalidParams, match="which would change it"):
        received(Annotated[Price, graft.Param(secret=True)], Price(amount=5), tmp_path)
    with pytest.raises(InvalidParams, match="validating it twice gives different values"):
        received(Annotated[Session, graft.Param(secret=True)], {}, tmp_path)


@pytest.mark.slow
def test_a_run_gets_the_instances_and_can_be_repeated(tmp_path, monkeypatch, capsys):
    from graft.cli import main

    @graft.task
    def look(price: Price, at: datetime, undeclared: Price, untyped) -> list:
        return [
            type(price).__name__,
            price.model_dump(exclude_unset=True),
            price.remark,
            str(at.tzinfo),
            undeclared.amount,
            repr(untyped),
        ]

    @graft.flow(concurrency={"limit": 1, "key": graft.expression("params.price.amount")})
    def order(price: Price, at: datetime, undeclared):
        return look(price, at, undeclared, [price, at])

    monkeypatch.setattr("graft.use_cases.flows.flow_objects.base_of", lambda _: tmp_path)
    params = {
        "price": Offer(amount=5, remark="rush"),
        "at": datetime(2026, 3, 28, tzinfo=BERLIN),
        "undeclared": Price(amount=1),
    }
    try:
        for _ in range(2):
            result = graft.run(order, params, id="a", data=tmp_path / "data")
            forms = [{"amount": 500, "until": None}, "2026-03-28T00:00:00+01:00"]
            assert result == ["Offer", {"amount": 500}, "rush", "Europe/Berlin", 100, repr(forms)]
        with pytest.raises(RunConflict):
            graft.run(order, params | {"price": {"amount": 500}}, id="a", data=tmp_path / "data")
    finally:
        graft.shutdown()
    capsys.readouterr()
    where = "params.price.amount > params.undeclared.amount and params.at == '2026-03-28T00:00:00+01:00'"
    main(["runs", "--data", str(tmp_path / "data"), "--json", "--where", where])
    assert json.loads(capsys.readouterr().out)["run"] == "a"
    main(["show", "a", "--data", str(tmp_path / "data"), "--json"])
    assert json.loads(capsys.readouterr().out.splitlines()[0])["params"]["price"] == {"amount": 500, "until": None}


def test_a_run_that_an_earlier_release_started_is_recognized_by_its_params(tmp_path, monkeypatch):
    @graft.flow
    async def describe(status: HTTPStatus):
        return status.name

    def submit_as_before(*arguments):
        submission = prepare_params(*arguments)
        params = earlier_params(submission.params, arguments[-1])
        assert params != submission.params
        return attrs.evolve(submission, params=params)

    def run(status):
        return graft.run(describe, {"status": status}, id="a", data=tmp_path / "data")

    monkeypatch.setattr("graft.use_cases.flows.flow_objects.base_of", lambda _: tmp_path)
    try:
        with monkeypatch.context() as patch:
            patch.setattr("graft.sdk.functions.prepare_params", submit_as_before)
            assert run(HTTPStatus.GONE) == "GONE"
        assert run(HTTPStatus.GONE) == "GONE"
        with pytest.raises(RunConflict):
            run(HTTPStatus.OK)
    finally:
        graft.shutdown()
