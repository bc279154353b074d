"""`task.using(...)`, the typed spelling of step options."""

import ast
import keyword
from pathlib import Path
from unittest import mock

import pytest

import graft
import graft_dsl.python
from graft import Retry, flow, item, task
from graft.testing import play
from graft_dsl.grammar.keys import keys_of
from graft_dsl.python.options import StepOptions

OPTIONS = {"name", *keys_of("python"), *keys_of("flow")} - {"async_flow"}  # only `@flow` sets that one

HOUR = 3600
AFTER_AN_HOUR = Retry(2, initial="1h", max="1h", jitter=False)


@task(retry=Retry(2))
def echo(text: str, timeout: int = 0) -> str:
    return f"{text} {timeout}"


@task
def keywords(**given) -> list[str]:
    return sorted(given)


@task
def fails(text: str = "") -> None:
    raise ValueError(text)


@task
def clean_up() -> None: ...


@flow
async def child(text: str) -> str:
    return await echo(text)


@flow
def dag_child(text: str):
    return echo(text)


named_echo = echo.using(name="named", timeout="1h")


@flow
async def awaits():
    return [
        await named_echo("a", timeout=1),
        await keywords.using(timeout="1h", effect="once")(colour=1),
        await echo.using(max_parallel=1, timeout="1h").map(["b", "c"], timeout=2),
        await child.using(name="inner", timeout="1h")("d"),
        await dag_child.using(max_parallel=1).map(["e"]),
    ]


@flow
def declares():
    return [
        named_echo("a", timeout=1),
        keywords.using(timeout="1h", effect="once")(colour=1),
        echo.using(max_parallel=1, timeout="1h").map(["b", "c"], timeout=2),
        child.using(name="inner", timeout="1h")("d"),
        dag_child.using(max_parallel=1).map(["e"], text=item),
    ]


RESULT = ["a 1", ["colour"], ["b 2", "c 2"], "d 0", ["e 0"]]


@pytest.mark.parametrize("tested", [awaits, declares])
def test_options_stay_apart_from_arguments(tested):
    run = play(tested, real=True)
    assert run.result() == RESULT
    assert run.arguments("named") == [{"text": "a", "timeout": 1}]


@flow
async def slow() -> None:
    await graft.sleep("2h")


@flow
async def awaits_slow():
    await slow.using(timeout="1h")()


@flow
def declares_slow():
    slow.using(timeout="1h")()


@pytest.mark.parametrize("tested", [awaits_slow, declares_slow])
def test_a_sub_flow_gets_its_options(tested):
    run = play(tested)
    assert (run.status, run.seconds) == ("failed", pytest.approx(HOUR, abs=60))


@flow
async def awaits_and_undoes():
    await echo.using(name="first")("a").undo(clean_up.using(retry=AFTER_AN_HOUR))
    await fails.using(retry=Retry(3), name="second")("no")


@flow
def declares_and_undoes():
    first = echo.using(name="first")("a").undo(clean_up.using(retry=AFTER_AN_HOUR))
    fails.using(retry=Retry(3), name="second")("no").after(first)


@flow
async def awaits_with_undo_option():
    await echo.using(name="first", undo=clean_up.using(retry=AFTER_AN_HOUR))("a")
    await fails.using(retry=Retry(3), name="second")("no")


@pytest.mark.parametrize("tested", [awaits_and_undoes, declares_and_undoes, awaits_with_undo_option])
def test_a_step_and_its_undo_each_get_their_options(tested):
    run = play(tested, mock={clean_up: mock.Mock(side_effect=[OSError(), None])}, real=True)
    assert (run.attempts("second"), run.attempts("first.undo")) == (3, 2)
    assert run.seconds == pytest.approx(HOUR, abs=60)


@flow
async def overrides():
    await echo.using(retry=Retry(4))("a")


def test_options_override_those_of_the_decorator():
    assert play(overrides, mock={echo: lambda text: 1 / 0}).attempts(echo) == 4


@flow
def catches():
    fails("no").catch(to=clean_up.using(name="handler"))


def test_a_handler_gets_its_options():
    run = play(catches, real=True)
    assert (run.status, run.count("handler")) == ("succeeded", 1)


def test_outside_a_flow_the_function_is_called():
    assert named_echo("a", timeout=1) == "a 1"
    assert keywords.using(timeout="1h")(colour=1) == ["colour"]


@pytest.mark.slow
def test_a_configured_task_travels_by_value(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("graft.use_cases.flows.flow_objects.base_of", lambda _: tmp_path)
    try:
        assert awaits.using(timeout="1h")() == RESULT
    finally:
        graft.shutdown()


@pytest.mark.parametrize(
    ("target", "option", "message"),
    [
        (echo, "timeuot", "unknown step option `timeuot`; did you mean `timeout`"),
        (child, "text", "unknown step option `text`; pass the function's arguments in the call that follows"),
        (task(lambda retry_: None), "retry", "cannot set `retry`, because `retry_` is a parameter"),
    ],
)
def test_an_invalid_option_is_refused(target, option, message):
    with pytest.raises(TypeError, match=message):
        target.using(**{option: 1})


def test_the_typed_options_are_those_of_the_grammar():
    compiled = set(StepOptions.__annotations__) - {"arguments_may_change"}
    assert compiled == {f"{key}_" if keyword.iskeyword(key) else key for key in OPTIONS}


def test_each_inline_option_has_an_overload():
    stub = ast.parse(Path(graft_dsl.python.__file__).with_name("signatures.pyi").read_text())
    (call,) = (node for node in stub.body if isinstance(node, ast.ClassDef) and node.name == "_Call")
    required = {argument.arg for method in call.body for argument in method.args.kwonlyargs}
    inline = OPTIONS - {"queue"}
    assert required == {name for key in inline for name in (key, f"{key}_") if not keyword.iskeyword(name)}
