"""A literal that reaches an annotated parameter without its type is reported, however it gets there."""

import pytest

from tests.support.flow_bodies import diagnostics_of, write_flow

HEAD = """
from dataclasses import dataclass
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

@dataclass
class Shipping:
    kilos: int
@dataclass
class Express(Shipping): ...
@dataclass
class Validated:
    at: datetime
    def __post_init__(self): ...

LITERAL = %s
@task
def use(x: %s) -> int: ...
@task
def use_all(xs: list[%s]) -> int: ...
@task
def untyped(x) -> int: ...
@task
def make(): return LITERAL
@flow
def child(x): return use(x)
@flow
def child_with_default(x=LITERAL): return use(x)
@flow
def constant(): return value(LITERAL)
@flow
def identity(x): return value(x)
"""
ZONED = "datetime(2026, 3, 28, 12, tzinfo=ZoneInfo('Europe/Oslo'))"
LOOP = "with scope('s', carry={'x': %s}) as s:\n    %s\ns.repeat(until=index == 1, max=2)\n"
ROUTES = [
    "use(LITERAL)",
    "use(default)",
    "use.map([LITERAL])",
    "use.map([{'x': LITERAL}], item.x)",
    "use(item.x, matrix={'x': [LITERAL]})",
    "use(value(value(LITERAL)))",
    "use(fn.default(make(), LITERAL))",
    "use_all([value(LITERAL)])",
    "use_all(value([LITERAL]) + [make()])",
    "child(LITERAL)",
    "child(make()); child(LITERAL); child.map([LITERAL])",
    "child_with_default()",
    "use(constant())",
    "use(identity(LITERAL))",
    "use_all(identity.map([LITERAL]))",
    "with scope('s', for_each=[LITERAL]): use(item)",
    "with scope('s', for_each=[LITERAL]):\n    outer = item\n    use(outer, for_each=[1])",
    "with scope('s', for_each=[1]) as s: value('x', LITERAL)\nuse_all(s.column('x'))",
    LOOP % ("LITERAL", "use(s.x)"),
    LOOP % ("make()", "use(s.x); s.x = LITERAL"),
    LOOP % ("LITERAL", "make()") + "use(s.x)",
    "make().undo(use, LITERAL)",
    "make(effect='once', check={'python': use, 'with': {'x': LITERAL}})",
]


def diagnose(directory, body, literal=ZONED, annotation="datetime", keys=""):
    head = HEAD % (literal, annotation, annotation)
    return diagnostics_of(write_flow(directory, body, head=head, params=f"default: {annotation} = LITERAL", keys=keys))


@pytest.mark.parametrize("body", ROUTES)
@pytest.mark.parametrize(
    ("literal", "annotation", "loss"), [(ZONED, "datetime", "a time zone"), ("Express(1)", "Shipping", "type Express")]
)
def test_lost_type_is_reported_once(tmp_path, body, literal, annotation, loss):
    (warning,) = diagnose(tmp_path, body, literal, annotation)
    assert (warning.code, warning.severity) == ("GR303", "warning")
    assert loss in warning.message


@pytest.mark.parametrize("body", ROUTES)
def test_literal_that_the_annotation_restores_is_not_reported(tmp_path, body):
    assert diagnose(tmp_path, body, "datetime(2026, 3, 28, tzinfo=UTC)") == ()


@pytest.mark.parametrize(
    "body", ["use.map([LITERAL])", "child(LITERAL)", "use(default)", LOOP % ("LITERAL", "use(s.x)")]
)
def test_lost_keys_are_reported(tmp_path, body):
    assert any("keys that are not strings" in warning.message for warning in diagnose(tmp_path, body, "{1: 2}", "dict"))
    assert diagnose(tmp_path, body, "{1: 2}", "dict[int, int]") == ()


@pytest.mark.parametrize(
    "body",
    [
        "untyped.map([LITERAL])",
        "use(make())",
        "xs = [1]; xs.append(fn.sum(xs)); untyped(xs)",
        "child_with_default(make())",
        "identity(LITERAL); use(identity(make()))",
        "use.map([{'a': LITERAL, 'b': LITERAL.astimezone(UTC)}], item.b)",
        "with scope('s', for_each=[LITERAL]): use.map([make()])",
    ],
)
def test_literal_that_reaches_no_annotated_parameter_is_not_reported(tmp_path, body):
    assert diagnose(tmp_path, body) == ()


def test_default_that_a_validator_restores_is_not_reported(tmp_path):
    assert diagnose(tmp_path, "use(default)", f"Validated({ZONED})", "Validated") == ()


def test_time_zone_is_reported_for_state_and_for_a_flow_file(tmp_path):
    (tmp_path / "sub.toml").write_text("graft = 1\nparams.x.type = 'any'\nnodes.a.value = '${ params.x }'\n")
    body = "use(state.x); flow('sub.toml')(LITERAL)"
    warnings = diagnose(tmp_path, body, keys="state={'x': {'type': datetime, 'default': LITERAL}}")
    assert [warning.code for warning in warnings] == ["GR303", "GR303"]
