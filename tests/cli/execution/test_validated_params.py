"""A param whose type needs user code is validated once, and every step sees that value."""

import json
import sys
from pathlib import Path
from uuid import UUID

import pytest

from graft.plan.codec import decode, encode
from graft.plan.flow_paths import without_flow_paths
from graft.plan.validators import without_validators
from graft.use_cases.flows.loading import compile_flow

HEADER = """
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Annotated
from uuid import UUID, uuid4
from pydantic import AwareDatetime, BaseModel, Field, HttpUrl, SecretStr, field_validator
from graft import Param, finally_, flow, scope, secret, shell, task, value

class Batch(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    region: str = Field(max_length=2)

    @field_validator("region")
    @classmethod
    def lower(cls, region):
        if Path("closed").exists():
            raise ValueError("closed")
        return region.lower()

@dataclass
class Price:
    cents: int
    def __post_init__(self):
        self.cents *= 100

@task
def write(batch: Batch) -> str:
    with open("ids", "a") as ids:
        print(batch.id, file=ids)
    return batch.region

@task
def announce(batch: Batch, after: str) -> str:
    write.function(batch)
    return Path("ready").read_text()

@task
def cents(price: Price) -> int:
    return price.cents
"""
LOAD = """
@flow
def load(batch: Batch):
    with finally_():
        shell("touch cleaned")
    return {"flow": batch.region, "task": (written := write(batch)), "ready": announce(batch, written)}
"""
EU = ("--batch", '{"region": "EU"}')


@pytest.fixture
def define(write):
    Path("ready").write_text("yes")

    def define_flow(source):
        sys.modules.pop("batches", None)
        write("batches.py", HEADER + source)

    yield define_flow
    sys.modules.pop("batches", None)


def outputs(result):
    assert result.code == 0, result.err
    return json.loads(result.out)


def ids():
    return Path("ids").read_text().split()


@pytest.mark.release
def test_a_param_keeps_its_value_through_retry_upgrade_and_partial_runs(graft, define):
    define(LOAD)
    Path("ready").unlink()
    assert graft("run", "batches.py", *EU, "--id", "a").code == 1
    assert graft("retry", "a").code == 1
    define(
        LOAD.replace("batch: Batch", "batch: Batch, price: Price = Price(1)").replace("{", '{"cents": cents(price), ')
    )
    Path("ready").write_text("yes")
    # The new default runs code on import, which counts as a change to the module's tasks.
    assert outputs(graft("upgrade", "a", "--to", "batches.py", "--stale", "keep")) == {
        "cents": 100,
        "flow": "eu",
        "task": "eu",
        "ready": "yes",
    }
    assert ids() == ids()[:1] * 4
    define(LOAD)
    Path("ids").unlink()
    outputs(graft("run", "batches.py", *EU, "--only", "write"))
    outputs(graft("run", "batches.py", *EU, "--from", "announce"))
    assert ids() == ids()[:1] * 2


@pytest.mark.release
def test_a_run_from_before_validators_is_repeated_and_upgraded_without_repeating_steps(graft, define, monkeypatch):
    define(LOAD)
    with monkeypatch.context() as patch:
        patch.setattr("graft.usercode.param_validators.needs_validator", lambda _: False)
        first = outputs(graft("run", "batches.py", *EU, "--id", "a"))
    assert outputs(graft("run", "batches.py", *EU, "--id", "a")) == first
    define(LOAD.replace("{", '{"new": value(1), '))
    assert outputs(graft("upgrade", "a", "--to", "batches.py")) == first | {"new": 1}
    assert len(ids()) == 2


@pytest.mark.release
def test_invalid_params_are_refused_before_the_run_unless_it_exists(graft, define):
    define(LOAD)
    result = graft("run", "batches.py", "--batch", '{"region": "EUROPE"}', "--id", "a")
    assert (result.code, "`batch`: Batch.region: String should have at most 2" in result.err) == (2, True)
    first = outputs(graft("run", "batches.py", *EU, "--id", "a"))
    Path("closed").touch()
    assert outputs(graft("run", "batches.py", *EU, "--id", "a")) == first
    assert graft("run", "batches.py", *EU, "--id", "b").code == 2


def test_without_the_code_invalid_params_fail_the_run_before_any_effect(graft, define, write):
    define(LOAD.replace("    with", '    shell("touch started")\n    with'))
    write("parent.toml", 'graft = 1\nnodes.load = { flow = "batches.py", with.batch.region = "EUROPE" }')
    result = graft("run", "parent.toml")
    assert (result.code, "invalid param `batch`: Batch.region" in result.err) == (1, True)
    assert not [name for name in ("started", "cleaned", "ids") if Path(name).exists()]


@pytest.mark.release
def test_sub_flows_validate_input_but_not_instances(graft, define):
    define("""
def make():
    @flow
    def child(batch: Batch, price: Price = Price(2)):
        return [write(batch), write(batch), batch.region, price.cents, cents(price)]
    return child

@flow
def parent(price: Price):
    child = make()
    return {"given": child({"region": "US"}, price), "default": child.map([{"region": "EU"}])}
""")
    assert outputs(graft("run", "batches.py", "--price", '{"cents": 5}')) == {
        "given": ["us", "us", "us", 500, 500],
        "default": [["eu", "eu", "eu", 200, 200]],
    }
    assert len(set(ids())) == 2


@pytest.mark.release
def test_the_flow_sees_the_defaults_of_a_dataclass_and_a_misspelt_field_is_refused(graft, define, write):
    define("""
@dataclass
class Options:
    days: int = 30
    dry_run: bool = False

@flow
def purge(options: Options):
    return {"days": value(options.days)}
""")
    assert outputs(graft("run", "batches.py", "--options", "{}")) == {"days": 30}
    write("params.yaml", "options: {days: 7, dryrun: true}")
    result = graft("run", "batches.py", "--params-file", "params.yaml")
    assert (result.code, "unknown field `dryrun`; did you mean `dry_run`?" in result.err) == (2, True)


@pytest.mark.release
def test_pydantic_field_types_and_yaml_text_in_models(graft, define, write):
    define("""
class Release(BaseModel):
    version: str = Field(alias="Version")
    size: float

@task
def show(url: HttpUrl, at: AwareDatetime, releases: list[Release]) -> list:
    return [url.host, at.hour, releases[0].version, releases[0].size]

@flow
def ship(url: HttpUrl, at: str, releases: list[Release]):
    return show(url, at, releases)
""")
    write("params.yaml", "url: http://localhost/a\nat: 2026-01-01T09:00:00Z\nreleases: [{Version: 1.10, size: 1.10}]")
    assert outputs(graft("run", "batches.py", "--params-file", "params.yaml")) == {
        "result": ["localhost", 9, "1.10", 1.1]
    }


@pytest.mark.release
def test_only_parameters_that_declare_a_class_receive_its_instances(graft, define):
    define("""
from typing import Any
from pydantic import computed_field

class Line(BaseModel):
    unit_price: Decimal = Field(alias="unitPrice")

class Order(BaseModel):
    batch: Batch
    lines: tuple[Line, ...]
    by_id: dict[int, Line] = Field(alias="byId")
    remark: str = Field("", exclude=True)

    @computed_field
    def size(self) -> int:
        return len(self.lines)

class Label(BaseModel):
    price: str

class Wrapper(BaseModel):
    line: Line

@task
def untyped(x):
    return repr(x)

@task
def typed(a: dict, b: list[Any], c: list, d: list[Line] | tuple[Line, ...], e: Label, f: Wrapper):
    return repr([a, b, c, d, e, f])

@task
def make() -> Line:
    return Line(unitPrice=3)

@flow
def child(line: Line):
    return untyped(line)

@flow
def main(order: Order):
    lines, line = order.lines, order.lines[0]
    return {
        "order": order,
        "parts": untyped([order.batch.region, order.by_id, order.size]),
        "prices": [line.unit_price, line["unitPrice"]],
        "typed": typed(line, lines, lines, lines, {"price": line.unit_price}, {"line": line}),
        "items": untyped.map(lines),
        "children": [child(line), child(make())],
        "command": shell('echo "$LINE"', env={"LINE": line}),
    }
""")
    line, model = {"unitPrice": "2.50"}, "Line(unit_price=Decimal('2.50'))"
    order = {"batch": {"id": str(UUID(int=1)), "region": "EU"}, "lines": [line], "byId": {"1": line}, "remark": "rush"}
    assert outputs(graft("run", "batches.py:main", "--order", json.dumps(order))) == {
        "order": order | {"batch": order["batch"] | {"region": "eu"}},
        "parts": repr(["eu", {"1": line}, 1]),
        "prices": ["2.50", "2.50"],
        "typed": f"[{line}, [{line}], [{line}], [{model}], Label(price='2.50'), Wrapper(line={model})]",
        "items": [repr(line)],
        "children": [repr(line), "Line(unit_price=Decimal('3'))"],
        "command": '{"unitPrice":"2.50"}',
    }


@pytest.mark.release
def test_a_malformed_decimal_or_uuid_is_refused_before_the_run(graft, define):
    define("""
@dataclass
class Claim:
    amounts: list[Decimal | None]

@flow
def pay(claim: Claim, account: Annotated[UUID, Param(secret=True)], label: Decimal | str = "", key: UUID = "none"):
    shell("touch started")
""")
    result = graft("run", "batches.py", "--claim", '{"amounts": [null, "1,50"]}', "--account", "hunter2-hunter2")
    assert (result.code, Path("started").exists()) == (2, False)
    assert "`claim.amounts[1]`: expected a decimal number such as 19.99, got '1,50'" in result.err
    assert "`account`: expected a UUID\n" in result.err
    valid = ("--claim", '{"amounts": ["1.50"]}', "--account", str(UUID(int=1)), "--label", "any text")
    assert graft("run", "batches.py", *valid).code == 0


def test_secrets_are_neither_stored_nor_replaced_with_masks(graft, define, monkeypatch):
    monkeypatch.setenv("TOKEN", "from-the-environment")
    define("""
import os

class Login(BaseModel):
    password: str = Field(max_length=20)

class Service(BaseModel):
    token: str = Field(default_factory=lambda: os.environ["TOKEN"])

class Wrapped(BaseModel):
    key: SecretStr

@task
def lengths(login: Login, service: Service, wrapped: Wrapped) -> list:
    return [len(login.password), len(service.token), len(wrapped.key.get_secret_value())]

@flow(secrets={"TOKEN": {"env": "TOKEN"}})
def connect(login: Annotated[Login, Param(secret=True)], service: Service, wrapped: Wrapped):
    return lengths(login, service, wrapped)
""")
    command = ("run", "batches.py", "--service", "{}", "--wrapped", '{"key": "abcd"}', "--login")
    assert outputs(graft(*command, '{"password": "hunter2-hunter2"}')) == {"result": [15, 20, 4]}
    stored = b"".join(file.read_bytes() for file in Path(".graft").rglob("*") if file.is_file())
    assert b"hunter2" not in stored
    assert b"from-the-environment" not in stored
    result = graft(*command, json.dumps({"password": "hunter2" * 3}))
    assert (result.code, "hunter2" in result.err) == (2, False)


@pytest.mark.release
def test_only_flows_that_need_a_validator_get_one(graft, define):
    define(
        LOAD
        + "@dataclass\nclass Claim:\n    amount: Decimal\n@flow\ndef plain(claim: Claim, n: int = 1):\n    value(n)"
    )
    plan, plain = (compile_flow(f"batches.py:{name}").plan for name in ("load", "plain"))
    assert decode(encode(plan)) == plan
    assert without_validators(plain) == plain
    assert b"params@" not in encode(without_validators(plan))
    assert graft("export", "batches.py:load", "--output", "load.toml").code == 0
    assert compile_flow("load.toml").plan == without_flow_paths(plan)  # An export has a `name`.


@pytest.mark.release
def test_a_mocked_run_sees_the_validated_param_and_only_the_declared_steps(graft, define):
    from graft.testing import plan_text, play

    define(LOAD)
    run = play("batches.py", params={"batch": {"region": "EU"}})
    assert (run.outputs["flow"], list(run.steps)) == ("eu", ["write", "announce", "shell"])
    assert play("batches.py", params={"batch": {"region": "EUROPE"}}).outputs["flow"] == "EUROPE"
    coverage = json.loads(graft("sim", "batches.py", "--seeds", "2", "--tier", "core", "--json").out)["coverage"]
    assert (coverage["ran"], coverage["gaps"]) == (["write", "announce", "shell"], [])
    outputs(graft("run", "batches.py", *EU, "--id", "a"))
    assert graft("sim", "batches.py", "--from", "a", "--seeds", "1", "--tier", "core").code == 0
    assert "params@" not in plan_text("batches.py") + graft("graph", "batches.py").out
