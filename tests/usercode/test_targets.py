"""Resolving `module:function` targets: errors, name collisions, contexts and signatures."""

from __future__ import annotations

import shutil
import subprocess
import sys
import uuid
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from graft.plan.python_types import parse_python_type
from graft.plan.signature import Signature
from graft.usercode import importer
from graft.usercode.context import Context
from graft.usercode.functions import resolve
from graft.usercode.importer import TargetProblem
from graft.usercode.signatures import signature
from tests.support.attempts import for_release


@pytest.fixture(autouse=True)
def _import_state() -> Iterator[None]:
    path, modules = list(sys.path), set(sys.modules)
    yield
    sys.path[:] = path
    for name in set(sys.modules) - modules:
        del sys.modules[name]


@pytest.fixture
def name() -> str:
    return f"steps_{uuid.uuid4().hex[:8]}"


def test_signature(tmp_path: Path, name: str) -> None:
    (tmp_path / f"{name}.py").write_text('''
from graft.usercode.context import Context
async def charge(ctx: Context, cents: int, note: str | None = None) -> dict[str, int]:
    """Take the money.

    All of it."""
def bare(a, ctx, *more, **rest): pass
''')
    find = partial(signature, base=str(tmp_path))
    assert find(f"{name}:charge") == Signature(
        params=(("cents", "int", True), ("note", ("optional", "string"), False)),
        returns=("table", "int"),
        context="ctx",
        is_async=True,
        doc="Take the money.\n\nAll of it.",
        python_returns=parse_python_type("dict[str, int]"),
    )
    assert find(f"{name}:bare") == Signature((("a", None, True),), None, accepts_any=True, context="ctx")


@pytest.mark.parametrize("future", ["", "from __future__ import annotations\n"])
@pytest.mark.parametrize("hint", ["Context | None", "Optional[Context]", "Annotated[Context, 1]", "Any", '"Context"'])
def test_optional_context_parameter(tmp_path: Path, name: str, future: str, hint: str) -> None:
    names = "from typing import Annotated, Any, Optional\nfrom graft.usercode.context import Context\n"
    (tmp_path / f"{name}.py").write_text(f"{future}{names}def scan(file: str, ctx: {hint} = None): pass\n")
    described = signature(f"{name}:scan", str(tmp_path))
    assert (described.context, [param[0] for param in described.params]) == ("ctx", ["file"])


def test_type_checking_only_annotations(tmp_path: Path, name: str) -> None:
    (tmp_path / f"{name}.py").write_text("""
from __future__ import annotations
from typing import TYPE_CHECKING
if TYPE_CHECKING:
    from graft import Context
    from pandas import DataFrame
def step(c: Context, frame: DataFrame, n: int) -> DataFrame: ...
""")
    described = signature(f"{name}:step", str(tmp_path))
    assert described.context == "c"
    assert described.params == (("frame", None, True), ("n", "int", True))


@pytest.mark.parametrize(
    ("target", "message", "type"),
    [
        ("steps", "no package registers a node type `steps`", "python.ValueError"),
        ("a.b", "`a.b` is not of the form package.module:function", "python.ValueError"),
        ("a b:c", "`a b:c` is not of the form package.module:function", "python.ValueError"),
        ("no_such:f", "no module named `no_such` (required by `no_such:f`)", "python.ModuleNotFoundError"),
        ("NAME.sub:f", "no module named `NAME.sub` (required by `NAME.sub:f`)", "python.ModuleNotFoundError"),
        (
            "NAME:quot",
            "module `NAME` has no attribute `quot` (required by `NAME:quot`)\ndid you mean",
            "python.AttributeError",
        ),
        ("NAME:Thing", "`NAME:Thing` is a class without `execute`", "python.TypeError"),
        ("NAME:number", "`NAME:number` is an int, not a function", "python.TypeError"),
    ],
)
def test_invalid_targets_are_explained(tmp_path: Path, name: str, target: str, message: str, type: str) -> None:
    (tmp_path / f"{name}.py").write_text("def quote(): ...\nclass Thing: ...\nnumber = 3\n")
    with pytest.raises(TargetProblem) as caught:
        signature(target.replace("NAME", name), str(tmp_path))
    assert str(caught.value).startswith(message.replace("NAME", name))
    assert caught.value.type == type


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("import no_such_library", "ModuleNotFoundError: No module named 'no_such_library' ({file}:1)"),
        ("x = 1\n{}['a']", "KeyError: 'a' ({file}:2)"),
        ("def f(:", "SyntaxError: invalid syntax ({name}.py, line 1) ({file}:1)"),
        ("import sys; sys.exit(3)", "SystemExit: 3 ({file}:1)"),
    ],
)
def test_a_module_that_fails_when_imported(tmp_path: Path, name: str, source: str, message: str) -> None:
    file = tmp_path / f"{name}.py"
    file.write_text(source)
    with pytest.raises(TargetProblem) as caught:
        signature(f"{name}:f", str(tmp_path))
    expected = f"importing module `{name}` (required by `{name}:f`) failed: {message.format(file=file, name=name)}"
    assert caught.value.message == expected


def test_two_flows_with_modules_of_the_same_name(tmp_path: Path, name: str) -> None:
    for which in ("one", "two"):
        package = tmp_path / which / name
        package.mkdir(parents=True)
        (package / "__init__.py").write_text("")
        (package / "inner.py").write_text(f"def f():\n    return helper()\ndef helper():\n    return '{which}'\n")
    first = resolve(f"{name}.inner:f", tmp_path / "one")
    second = resolve(f"{name}.inner:f", tmp_path / "two")
    assert (first.call({}), second.call({}), first.call({})) == ("one", "two", "one")
    assert resolve(f"{name}.inner:f", tmp_path / "one") is first


def test_deleted_flow_directory_is_removed_from_sys_path(tmp_path: Path, name: str) -> None:
    for which in ("one", "two", "three"):
        (tmp_path / which).mkdir()
        (tmp_path / which / f"{name}.py").write_text(f"def f():\n    return '{which}'\n")
        assert resolve(f"{name}:f", tmp_path / which).call({}) == which
        shutil.rmtree(tmp_path / which)
    assert [entry for entry in sys.path if entry.startswith(str(tmp_path))] == [str(tmp_path / "three")]


def test_imports_resolve_in_the_directory_of_their_flow(tmp_path: Path, name: str) -> None:
    """The result must not depend on which directories were used before."""
    for which in ("one", "two"):
        (tmp_path / which).mkdir()
        (tmp_path / which / f"{name}_common.py").write_text(f"WHICH = '{which}'\n")
        for module in ("a", "b", "c"):
            source = f"from {name}_common import WHICH\ndef f():\n    return WHICH\n"
            (tmp_path / which / f"{name}_{module}.py").write_text(source)
    for module in ("a", "b", "c"):
        for which in ("one", "two"):
            assert resolve(f"{name}_{module}:f", tmp_path / which).call({}) == which


def test_a_flow_does_not_replace_an_installed_package(tmp_path: Path) -> None:
    import msgspec

    (tmp_path / "msgspec.py").write_text("def f(): return 'mine'\n")
    with pytest.raises(TargetProblem, match=r"msgspec.py has the same name as a module in a dependency of Graft"):
        resolve("msgspec:f", tmp_path)
    assert sys.modules["msgspec"] is msgspec


def test_nested_names_and_partials(tmp_path: Path, name: str) -> None:
    (tmp_path / f"{name}.py").write_text(
        "import functools\nclass A:\n    @staticmethod\n    def f(x: int): return x\n"
        "g = functools.partial(A.f, x=3)\n"
        "class Callable:\n    async def __call__(self, y): return y\nh = Callable()\n"
    )
    assert resolve(f"{name}:A.f", tmp_path).call({"x": 5}) == 5
    assert resolve(f"{name}:g", tmp_path).call({}) == 3
    assert resolve(f"{name}:h", tmp_path).is_async


def test_a_builtin_function(tmp_path: Path) -> None:
    function = resolve("math:sqrt", tmp_path)
    assert function.call(function.bind({"x": 4})) == 2


def test_context_repr_and_log() -> None:
    messages: list[str] = []
    context = Context("r1", "pick[0]", 2, "key", messages.append, item="a", index=0)
    context.log("x", 3)
    assert messages == ["x 3"]
    assert repr(context) == "<Context of r1 pick[0], attempt 2>"


@pytest.mark.parametrize(
    "name", ["queue", "attrs", *for_release("logging", "secrets", "socket", "http", "trio", "click", "msgspec")]
)
def test_flow_module_cannot_shadow_stdlib_or_dependencies(tmp_path: Path, name: str) -> None:
    """Use a subprocess, since this process has already imported the modules."""
    (tmp_path / f"{name}.py").write_text("raise SystemExit('the wrong file')\n")
    (tmp_path / "innocent.py").write_text(f"import {name}\ndef f():\n    return {name}.__file__\n")
    code = (
        "import sys, pathlib\n"
        "from graft.usercode.importer import TargetProblem\n"
        "from graft.usercode.importer import import_target\n"
        "base = pathlib.Path(sys.argv[1])\n"
        "assert not import_target('innocent:f', base)().startswith(str(base))\n"
        "try: import_target(sys.argv[2] + ':f', base)\n"
        "except TargetProblem as problem: print(problem)\n"
    )
    ran = subprocess.run([sys.executable, "-c", code, str(tmp_path), name], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    assert f"{tmp_path / name}.py has the same name as a module in" in ran.stdout
    assert "rename the file" in ran.stdout


def test_pycache_is_not_treated_as_a_module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: `__pycache__` also exists in site-packages, so every start scanned all packages."""
    monkeypatch.setattr(importer, "dependencies", lambda: pytest.fail("there is nothing to compare"))
    flow, packages = tmp_path / "flow", tmp_path / "packages"
    for file_path in (flow, packages):
        (file_path / "__pycache__").mkdir(parents=True)
    monkeypatch.syspath_prepend(packages)
    (flow / "lonely.py").write_text("def f(): ...\n")
    assert callable(importer.import_target("lonely:f", flow))


def test_dependencies_are_listed_by_module_name() -> None:
    assert {"graft", "graft_dsl", "trio", "attr", "lmdb", "msgspec", "google", "yaml"} <= importer.dependencies()
    assert "pip" not in importer.dependencies()
