"""Class nodes: method parameters, configuration and registered node types."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from graft.plan.python_types import parse_python_type
from graft.plan.signature import Signature
from graft.usercode.functions import ArgumentProblem, PythonFunction, inspect_function, resolve
from graft.usercode.importer import TargetProblem
from graft.usercode.registry import registered_nodes
from graft.usercode.secret import Secret
from graft.usercode.signatures import signature, signature_of
from graft.usercode.skip import CannotStart


@attrs.frozen
class Goal:
    text: str
    tries: int = 3


@attrs.frozen
class Login:
    token: Secret
    user: str = "ada"


class Planner:
    """Plans."""

    def execute(self, ctx: object, state: dict[str, int], config: Goal) -> list[str]:
        return [config.text, str(state["runs"])]


class Bare:
    def execute(self) -> int:
        return 1


class Loose:
    def execute(self, _ctx, _state, config):  # type: ignore[no-untyped-def]
        return config


class Late:
    def can_start(self, state: dict[str, object], config: Goal) -> object:
        return state.get("answer", True)

    def execute(self) -> str:
        return "done"


def of(cls: type[object]) -> PythonFunction:
    return inspect_function(f"shop:{cls.__name__}", cls)


def test_signature_is_derived_from_config() -> None:
    assert signature_of(of(Planner)) == Signature(
        params=(("text", "string", True), ("tries", "int", False)),
        returns=("list", "string"),
        context="ctx",
        doc="Plans.",
        python_returns=parse_python_type("list[str]"),
    )
    assert signature_of(of(Late)).params == (("text", "string", True), ("tries", "int", False))
    assert signature_of(of(Bare)) == Signature((), "int", python_returns=parse_python_type("int"))
    assert signature_of(of(Loose)).accepts_any


def test_methods_receive_only_declared_parameters() -> None:
    planner = of(Planner)
    assert planner.call(planner.bind({"text": "x"}, state={"runs": 2})) == ["x", "2"]
    assert of(Bare).call(of(Bare).bind({})) == 1
    assert of(Loose).call(of(Loose).bind({"a": 1})) == {"a": 1}


def test_invalid_argument_is_named_in_the_error() -> None:
    with pytest.raises(ArgumentProblem, match=r"shop:Planner has no parameter `txt`.*did you mean `text`"):
        of(Planner).bind({"txt": "x"})
    with pytest.raises(ArgumentProblem, match=r"argument `config` of shop:Planner: .*`int`, got `str` - at `\$.tries`"):
        of(Planner).bind({"text": "x", "tries": "y"})
    with pytest.raises(ArgumentProblem, match="shop:Bare has no parameter `a`"):
        of(Bare).bind({"a": 1})


def test_secret_requires_a_compatible_annotation() -> None:
    class Calls:
        def execute(self, config: Login) -> str:
            return config.token.reveal()

    calls = of(Calls)
    assert calls.call(calls.bind({"token": "s3cret"}, ("token",))) == "s3cret"
    with pytest.raises(ArgumentProblem, match=r"`user` of shop:Calls receives a secret: annotate it as `graft.Secret`"):
        calls.bind({"token": "s3cret", "user": "bob"}, ("token", "user"))
    assert of(Loose).bind({"a": "s3cret"}, ("a",))["config"] == {"a": Secret("s3cret")}


@pytest.mark.parametrize(("answer", "reason"), [(False, "`can_start` returned False"), ("no quota", "no quota")])
def test_can_start_reports_its_reason(answer: object, reason: str) -> None:
    late = of(Late)
    with pytest.raises(CannotStart) as caught:
        late.call(late.bind({"text": "x"}, state={"answer": answer}))
    assert str(caught.value) == reason
    assert late.call(late.bind({"text": "x"}, state={})) == "done"


def test_can_start_returning_none_is_an_error() -> None:
    with pytest.raises(TypeError, match="`can_start` returned None: expected True, False, or a reason"):
        of(Late).call(of(Late).bind({"text": "x"}, state={"answer": None}))


async def test_async_class_allows_sync_or_async_can_start() -> None:
    class Patient:
        async def can_start(self) -> bool:
            return True

        async def execute(self) -> int:
            return 1

    class Hasty:
        def can_start(self) -> str:
            return "later"

        async def execute(self) -> int:
            return 1

    assert await of(Patient).call({}) == 1
    with pytest.raises(CannotStart, match="later"):
        await of(Hasty).call({})


def test_invalid_node_classes_are_rejected() -> None:
    class Greedy:
        def __init__(self, size: int) -> None: ...
        def execute(self) -> None: ...

    class Odd:
        def execute(self, ctx: object, amount: int) -> None: ...

    class Mixed:
        async def can_start(self) -> bool:
            return True

        def execute(self) -> None: ...

    for cls, message in (
        (Goal, "`shop:Goal` is a class without `execute`"),
        (Greedy, "`shop:Greedy` cannot be instantiated without size"),
        (Odd, "`execute` of `shop:Odd` has the unsupported parameter `amount`"),
        (Mixed, "`can_start` of `shop:Mixed` is async, but `execute` is not"),
    ):
        with pytest.raises(TargetProblem) as caught:
            of(cls)
        assert caught.value.message == message


@pytest.fixture
def packages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Install a fake package that registers two node types."""
    info = tmp_path / "shop_nodes-1.2.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: shop-nodes\nVersion: 1.2\n")
    (info / "entry_points.txt").write_text(
        "[graft.nodes]\ntest-planner = shop_nodes_of_a_test:Planner\nlost = shop_nodes_of_a_test:Planner\n"
    )
    (tmp_path / "shop_nodes_of_a_test.py").write_text(
        "class Planner:\n    name = 'test-planner'\n    def execute(self, config: dict) -> int: return 1\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path
    sys.modules.pop("shop_nodes_of_a_test", None)


def test_a_package_registers_types_by_name(packages: Path, tmp_path: Path) -> None:
    assert registered_nodes()["test-planner"].package == "shop-nodes 1.2"
    (flow := tmp_path / "flow").mkdir()
    assert resolve("test-planner", flow).call({"config": {}}) == 1
    assert signature("test-planner", str(flow)).returns == "int"
    with pytest.raises(TargetProblem, match="the entry point is named `lost`, but the class is named `test-planner`"):
        resolve("lost", flow)
    with pytest.raises(TargetProblem, match="registers a node type `test-planer`\ndid you mean `test-planner`"):
        resolve("test-planer", flow)
