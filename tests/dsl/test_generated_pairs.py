"""Generated flows, written independently in TOML and Python, compile to the same plan."""

from __future__ import annotations

import json
import operator
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from attrs import frozen
from hypothesis import strategies as st

from fuzz.flows import generate_flow
from graft import Retry, exec_, flow, fn, http, shell, template, value
from graft.plan import plan_hash
from graft_dsl import compile_documents, compile_text, to_toml
from graft_dsl.python.documents import write_documents
from tests.support.matrices import sampled
from tests.support.python_flows import INSPECTION

Names = dict[str, Any]  # Python handles for the param and the preceding steps


@frozen
class Pair:
    """A construct in both TOML and Python."""

    toml: str
    python: Callable[..., Any]


def combined(left: Pair, sign: str, right: Pair) -> Pair:
    function = {"+": operator.add, "-": operator.sub, "*": operator.mul, ">": operator.gt}[sign]
    return Pair(f"({left.toml} {sign} {right.toml})", lambda names: function(left.python(names), right.python(names)))


def result(name: str) -> Pair:
    return Pair(f"default({name}.out, 0)", lambda names: fn.default(names[name], 0))


def numbers(before: list[str]) -> st.SearchStrategy[Pair]:
    """Generate numeric expressions that read a variable, so that Python cannot evaluate them eagerly."""
    read = st.sampled_from([Pair("params.n", lambda names: names["n"]), *map(result, before)])
    constants = st.integers(0, 9).map(lambda number: Pair(str(number), lambda names: number))
    return st.recursive(
        read, lambda inner: st.builds(combined, inner, st.sampled_from("+-*"), inner | constants), max_leaves=3
    )


KINDS = [
    Pair('value = "${ # }"', lambda name, x, **keys: value(name, x, **keys)),
    Pair(
        'run = "make"\nenv = { X = "${ # }" }\noutput = "json"',
        lambda name, x, **keys: shell(name, "make", env={"X": x}, output="json", **keys),
    ),
    Pair(
        'exec = ["make", "-j${ # }"]\nreturns = "int"\nretry = { attempts = 2 }',
        lambda name, x, **keys: exec_(name, ["make", template("-j{}", x)], returns=int, retry=Retry(2), **keys),
    ),
    Pair(
        'http = { url = "http://a", method = "PUT", json = ["${ # }"] }',
        lambda name, x, **keys: http(name, "http://a", method="PUT", json=[x], **keys),
    ),
]
KEYS = {"on_failure": st.just("continue"), "doc": st.text("a $'\"{", min_size=1, max_size=4).map("d{}".format)}


@st.composite
def nodes(draw: st.DrawFn, name: str, before: list[str]) -> Pair:
    kind, given, keys = (
        draw(st.sampled_from(KINDS)),
        draw(numbers(before)),
        draw(st.fixed_dictionaries({}, optional=KEYS)),
    )
    needs = draw(st.lists(st.sampled_from(before), unique=True)) if before else []
    when = draw(st.none() | st.builds(combined, numbers(before), st.just(">"), numbers(before)))
    lines = [f"[nodes.{name}]", kind.toml.replace("#", given.toml), f"needs = {json.dumps(needs)}"]
    lines += [f"{key} = {json.dumps(value)}" for key, value in keys.items()]
    lines += [] if when is None else [f'when = "{when.toml}"']

    def plan(names: Names) -> None:
        step = kind.python(name, given.python(names), **keys).after(*(names[need] for need in needs))
        names[name] = step if when is None else step.when(when.python(names))

    return Pair("\n".join(lines), plan)


def hash_of(text: str) -> str:
    return plan_hash(compile_text(text).plan)


@pytest.mark.slow
@sampled(100, st.data(), st.integers(1, 5))
def test_toml_python_and_export_have_the_same_hash(data: st.DataObject, size: int) -> None:
    names = [f"n{number}" for number in range(size)]
    drawn = [data.draw(nodes(name, names[:number])) for number, name in enumerate(names)]

    @flow
    def pair(n: int) -> None:
        known = {"n": n}
        for step in drawn:
            step.python(known)

    documents = write_documents(pair.recorded({}), INSPECTION)
    written = hash_of('name = "pair"\n[params.n]\ntype = "int"\n' + "\n".join(step.toml for step in drawn))
    assert plan_hash(compile_documents(documents, Path()).plan) == written
    assert hash_of(to_toml(documents["pair.toml"].table)) == written


@sampled(100, st.binary(max_size=80).map(generate_flow))
def test_reserialized_flow_keeps_its_hash(text: str) -> None:
    assert hash_of(to_toml(tomllib.loads(text))) == hash_of(text)
