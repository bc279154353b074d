"""Translation of Python flows to flow documents."""

from __future__ import annotations

import enum
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from itertools import count
from pathlib import Path
from typing import Annotated, Any, Literal, TypedDict

import pytest
from attrs import frozen
from hypothesis import strategies as st

from graft import Param, expression, flow, fn, item, scope, shell, signal, sleep, state, task, template, value
from graft.errors import InvalidFlow
from graft.plan import plan_hash
from graft.usercode.functions import inspect_function
from graft_dsl import Diagnostic, compile_documents, compile_file, to_toml
from graft_dsl.python.documents import write_documents
from graft_dsl.python.references import Misuse
from tests.support.matrices import sampled
from tests.support.python_flows import INSPECTION, compile_python


def document_of(plan: Callable[..., Any]) -> dict[str, Any]:
    """Return the document recorded from a flow function."""
    documents = write_documents(flow(plan).recorded({}), INSPECTION)
    assert [document.problems for document in documents.values()] == [()] * len(documents)
    return next(iter(documents.values())).table


def test_references_are_relative_to_the_reading_scope() -> None:
    def nested() -> Any:
        first = value("first", 1)
        with scope("outer"), scope("in-ner"):
            second = value("second", first + 1)
            third = value("third", second + 1).after(first)
        fourth = value("fourth", third + 1)
        with scope("last"):
            fifth = value("fifth", 5).after(second)
        return {"second": second, "fourth": fourth, "fifth": fifth}

    table = document_of(nested)
    inner = table["nodes"]["outer"]["nodes"]["in-ner"]["nodes"]
    assert inner["third"] == {"value": "${ second.out + 1 }"}
    assert table["nodes"]["outer"]["needs"] == ["first"]
    assert table["nodes"]["fourth"] == {"value": "${ outer.out['in-ner'].third + 1 }"}
    assert table["nodes"]["last"]["needs"] == ["outer"]
    outputs = {"second": "${ outer.out['in-ner'].second }", "fourth": "${ fourth.out }", "fifth": "${ last.out.fifth }"}
    assert table["outputs"] == outputs


class Declined(LookupError): ...


class Expired(Declined): ...


@pytest.mark.parametrize(
    ("cls", "types"),
    [
        (Exception, ["python"]),
        (Declined, ["python.Declined", "python.Expired"]),
        (LookupError, [f"python.{name}" for name in ("LookupError", "Declined", "Expired", "IndexError", "KeyError")]),
    ],
)
def test_exception_class_matches_its_subclasses(cls: type[Exception], types: list[str]) -> None:
    hidden = type("Hidden", (cls,), {})  # as if from another file with the same module name
    assert hidden.__module__ == __name__

    def caught() -> None:
        join_all(["a"], retry={"on": [cls]}).catch(cls, to=shell("true"))

    node = document_of(caught)["nodes"]["join_all"]
    by_class = [] if cls is Exception else [f"python.{cls.__module__}:{cls.__name__}"]
    assert node["retry"]["on"] == node["catch"][0]["on"] == types + by_class


def test_default_names_are_numbered() -> None:
    def named() -> None:
        join_all(["a"])
        join_all(["b"])
        join_all(["c"], name="last")
        shell("true")
        shell("make", "true")
        signal("paid")
        signal("paid", name="wait_again")

    nodes = document_of(named)["nodes"]
    assert list(nodes) == ["join_all", "join_all_2", "last", "shell", "make", "paid", "wait_again"]
    assert nodes["paid"] == {"wait": "signal"}
    assert nodes["wait_again"] == {"wait": "signal", "signal": "paid"}


def test_last_setting_of_a_key_wins() -> None:
    def keys(n: int) -> None:
        join_all(["a"])
        join_all(["b"], timeout="6s", when=n > 1).when(n > 2)

    first, second = document_of(keys)["nodes"].values()
    assert first["timeout"] == "5s"
    assert (second["timeout"], second["when"]) == ("6s", "params.n > 2")


def test_item_is_the_first_argument_unless_used_explicitly() -> None:
    def mapped(parts: list[str]) -> None:
        join_all.map([["a"], ["b"]], mark="+")
        join_all.map(parts, [item, "x"])
        join_all.map(parts, [expression("part")], as_="part")

    given = [node["with"] for node in document_of(mapped)["nodes"].values()]
    assert given == [
        {"parts": "${ item }", "mark": "+"},
        {"parts": ["${ item }", "x"]},
        {"parts": ["${ part }"]},
    ]


def test_map_accepts_a_step_result_as_an_extra_argument() -> None:
    def mapped() -> None:
        join_all.map([["a"]], mark=value("mark", "+"))

    assert document_of(mapped)["nodes"]["join_all"]["with"] == {"parts": "${ item }", "mark": "${ mark.out }"}


@frozen
class Parcel:
    name: str
    grams: int = 0


class Size(enum.IntEnum):
    LARGE = 3


def test_objects_with_fields_are_tables() -> None:
    def boxes(box: Parcel = Parcel("a", 3)) -> None:
        value("one", {"size": Size.LARGE, "box": Parcel("b"), "at": Path("x/y"), "given": box.name})
        sleep("pause", timedelta(minutes=90))

    table = document_of(boxes)
    assert table["params"]["box"].pop("validate")["type"] == "record[name: string]"
    assert table["params"]["box"] == {"type": {"name": "string", "grams": "int?"}, "default": {"name": "a", "grams": 3}}
    box = {"name": "b", "grams": 0}
    path = "${ as_type('x/y', 'Path') }"
    assert table["nodes"]["one"]["value"] == {"size": 3, "box": box, "at": path, "given": "${ params.box.name }"}
    assert table["nodes"]["pause"] == {"sleep": "90m"}


@dataclass
class Point:
    x: float
    y: float = 0.0


class Order(TypedDict):
    id: str


def test_a_range_is_computed_when_the_flow_runs() -> None:
    def numbered(n: int) -> None:
        join_all.map(range(3), ["x"])
        value("some", {"odd": range(1, 9, 2), "is_small": expression("n in small", n=n, small=range(5))})

    mapped, some = document_of(numbered)["nodes"].values()
    assert mapped["for_each"] == "range(0, 3)"
    assert some["value"] == {"odd": "${ range(1, 9, 2) }", "is_small": "${ params.n in range(0, 5) }"}


SHOP = """
from graft import flow, shell

@flow
def pick(): shell("true")

@flow
def ship(): pick()
"""


def test_default_flow_is_the_one_without_callers(tmp_path: Path) -> None:
    (tmp_path / "picking.py").write_text(SHOP)
    assert compile_python(f"{tmp_path}/picking.py").plan.name == "ship"
    (tmp_path / "packing.py").write_text(SHOP + "@flow\ndef pack(): shell('true')\n")
    with pytest.raises(InvalidFlow, match=r"select one: `packing\.py:ship` or `packing\.py:pack`"):
        compile_python(f"{tmp_path}/packing.py")


def test_annotations_are_the_types_of_params() -> None:
    def typed(  # type: ignore[no-untyped-def]
        order: Order,
        point: Point,
        mode: Literal["a", "b"],
        size: Size,
        who: str | None = None,
        either: int | str = 3,
        plain=3,
        count: Annotated[int, Param("how many", min=1)] = 2,
    ) -> None:
        value(1)

    params = document_of(typed)["params"]
    assert params["point"].pop("validate")["python"].endswith("typed.validators.point")
    assert params == {
        "order": {"type": {"id": "string"}},
        "point": {"type": {"x": "float", "y": "float?"}},
        "mode": {"type": 'enum["a", "b"]'},
        "size": {"type": "enum[3]"},
        "who": {"type": "string?", "default": "${ null }"},
        "either": {"type": "int | string", "default": 3},
        "plain": {"default": 3},
        "count": {"type": "int", "default": 2, "doc": "how many", "min": 1},
    }


def test_top_level_options_match_toml() -> None:
    """Hook and schedule variables are written as expressions, and a hook may call a task."""
    failed = {"python": join_all, "with": {"parts": [template("{} failed", expression("run.id"))]}}

    def nightly(day: str) -> None:
        shell("true")

    keys = {
        "on": {"failure": failed, "success": join_all},
        "schedules": [{"every": "1h", "params": {"day": expression("str(schedule.date)")}}],
        "state": {"names": {"type": list[str], "reduce": "append"}},
    }
    table = next(iter(write_documents(flow(**keys)(nightly).recorded({}), INSPECTION).values())).table
    target = f"{__name__}:join_all"
    assert table["on"] == {
        "failure": {"python": target, "with": {"parts": ["${ run.id } failed"]}, "timeout": "5s"},
        "success": {"python": target, "timeout": "5s"},
    }
    assert table["schedules"] == [{"every": "1h", "params": {"day": "${ str(schedule.date) }"}}]
    assert table["state"] == {"names": {"type": "list[string]", "reduce": "append"}}


def test_field_table_accepts_python_types() -> None:
    def typed() -> None:
        signal("paid", returns={"cents": int, "by": "string?", "lines": {"names": list[str]}})

    returns = document_of(typed)["nodes"]["paid"]["returns"]
    assert returns == {"cents": "int", "by": "string?", "lines": {"names": "list[string]"}}


def test_template_syntax_in_a_plain_string_warns() -> None:
    """TOML interpolates such a string, but in Python it is a literal."""

    def told(day: str) -> None:
        shell("echo ${HOME}", env={"DAY": "${ params.day }", "COST": "$ {5}"})
        value("all", [{"deep": "on ${ params.day }"}])
        value("meant", template("${{params.day}}"))

    (document,) = write_documents(flow(told).recorded({}), INSPECTION).values()
    diagnostics = [(problem.code, problem.severity, problem.at) for problem in document.problems]
    warned = ("GR605", "warning")
    assert diagnostics == [(*warned, ("nodes", "shell", "env", "DAY")), (*warned, ("nodes", "all", "value"))]


BOXES = """
from pathlib import Path
from typing import TypedDict

from graft import Context, KeptFile, expression, flow, task

class Box(TypedDict):
    file: KeptFile

@task
def pack(ctx: Context) -> Box:
    return {"file": ctx.keep("x")}

@task
def read(file: %s) -> int:
    return 1

@flow(on={"success": {"python": read, "with": {"file": expression("run.outputs.file")}}})
def boxes():
    box = pack()
    return {"file": box.file, "read": read(box.file), "size": box.file.size}
"""


def test_nested_file_result_is_passed_as_a_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("boxes_of_paths.py").write_text(BOXES % "Path")
    assert compile_python("boxes_of_paths.py").warnings == ()
    Path("boxes_of_files.py").write_text(BOXES % "KeptFile")
    with pytest.raises(InvalidFlow, match="annotate the parameter as `Path`"):
        compile_python("boxes_of_files.py")


def test_expression_depth_is_limited() -> None:
    def endless(n: int) -> None:
        for _ in range(5000):
            n = n + 1
        value(n)

    (document,) = write_documents(flow(endless).recorded({}), INSPECTION).values()
    assert [problem.code for problem in document.problems] == ["GR007"]


def test_step_count_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    def endless() -> None:
        while True:
            shell("true")

    monkeypatch.setattr("graft_dsl.python.recording.MAX_STEPS", 1000)
    with pytest.raises(Misuse, match="more than 1,000 steps") as caught:
        flow(endless).recorded({})
    assert caught.value.code == "GR603"


TRICKS = [
    "{0.__class__}",
    "{0.__init__.__globals__[sys]}",
    "{0.after.__globals__[os].environ[HOME]}",
    "{0[a].__class__.__mro__}",
    "{.__dict__}",
    "{given.__class__}",
    "{0!r}",
    "{0:{1}}",
]


@pytest.mark.parametrize("text", TRICKS)
def test_template_cannot_access_python_attributes(text: str) -> None:
    """`str.format` can read any attribute of its arguments, and the template may be untrusted."""

    def told() -> None:
        step = shell("true")
        template(text, step, 3, given=step)

    with pytest.raises(Misuse) as caught:
        flow(told).recorded({})
    assert caught.value.code in ("GR107", "GR111")


def test_task_is_a_plain_function_outside_a_flow() -> None:
    assert join_all(["a", "b"], mark="+") == "a+b"
    assert inspect_function("x", join_all).function is join_all.function
    with pytest.raises(Misuse, match="`shell` was called outside a flow"):
        shell("true")


@task(timeout="5s")
def join_all(parts: list[str], mark: str = "-") -> str:
    return mark.join(parts)


ODD = ["${ x }", "$${", "a\r\nb", "'''", '"""', "\\", "\x7f", "{{ x }}"]
TEXTS = st.text(st.characters(exclude_categories=["Cs"]), max_size=8) | st.sampled_from(ODD)
NUMBERS = st.integers(-(2**63), 2**63 - 1) | st.floats(allow_nan=False, allow_infinity=False)
DATA = st.recursive(
    st.none() | st.booleans() | NUMBERS | TEXTS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text("ab .\"'", max_size=3), inner, max_size=3),
    max_leaves=6,
)


NUMBERS_OF_SCOPES = count()


def planned_in_a_scope(seen: Any, data: Any) -> Any:
    with scope(f"group_{next(NUMBERS_OF_SCOPES)}", doc="a group"):
        first = value({"data": data})
        return shell("true", env={"X": fn.json(seen)}).after(first).on_failure("continue")


def computed(seen: Any, data: Any) -> Any:
    text = fn.json(seen)
    return value((fn.len(text) + 3) * 2 - 1).when(~(text == "3") | (text > fn.json(data)))


STEPS: dict[str, Callable[[Any, Any], Any]] = {
    "computed": computed,
    "in a scope": planned_in_a_scope,
    "map": lambda seen, data: join_all.map([data, seen], [fn.json(item)], max_parallel=2),
    "shell": lambda seen, data: shell("echo '$X ${HOME}'", env={"X": template("a {} ${{b}}", fn.json(seen))}),
    "task": lambda seen, data: join_all([fn.str(seen), fn.json(data) + "!"], retry={}),
    "value": lambda seen, data: value({"seen": seen, "data": data}),
}


@flow(
    state={"total": {"type": int, "reduce": "add"}},
    on={"success": {"run": "mail", "env": {"TOTAL": state.total}}},
)
def sharing() -> Any:
    value(state.total + 1)
    return {"total": state.total}


def test_state_and_hooks_compile_and_export(tmp_path: Path) -> None:
    documents = write_documents(sharing.recorded({}), INSPECTION)
    plan = compile_documents(documents, tmp_path).plan
    assert [field.name for field in plan.root.state] == ["total"]
    assert [hook.name for hook in plan.hooks] == ["success"]
    (tmp_path / "flow.toml").write_text(to_toml(documents["sharing.toml"].table))
    assert plan_hash(compile_file(tmp_path / "flow.toml").plan) == plan_hash(plan)


def result_of(compile: Callable[[], Any]) -> Any:
    """Return the plan hash, or the error codes if compilation fails."""
    try:
        return plan_hash(compile().plan)
    except InvalidFlow as error:
        return {
            diagnostic.code
            for diagnostic in error.diagnostics
            if isinstance(diagnostic, Diagnostic) and diagnostic.severity == "error"
        }


@pytest.mark.slow
@sampled(
    100, st.lists(st.tuples(st.sampled_from(sorted(STEPS)), st.integers(0, 9), DATA), min_size=1, max_size=6), DATA
)
def test_export_preserves_the_hash_of_any_flow(steps: list[tuple[str, int, Any]], default: Any) -> None:
    @flow(version="1")
    def drawn(given: Any = default) -> Any:
        seen: list[Any] = [given]
        for name, number, data in steps:
            seen.append(STEPS[name](seen[number % len(seen)], data))
        return {"last": fn.default(seen[-1], None), "n": len(seen)}

    documents = write_documents(drawn.recorded({}), INSPECTION)
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "flow.toml")
        path.write_text(to_toml(documents["drawn.toml"].table), encoding="utf-8", newline="")
        written = result_of(lambda: compile_file(path))
    assert result_of(lambda: compile_documents(documents, Path())) == written


def test_variadic_and_positional_only_params_are_rejected() -> None:
    def several(*names: str) -> None: ...
    def others(**values: int) -> None: ...
    def first(name: str, /) -> None: ...

    for function, param in ((several, "names"), (others, "values"), (first, "name")):
        with pytest.raises(Misuse, match=f"`{param}` cannot be a param: params are passed by name"):
            flow(function)


def test_star_import() -> None:
    names: dict[str, Any] = {}
    exec("from graft import *", names)
    assert (names["flow"], names["task"]) == (flow, task)
