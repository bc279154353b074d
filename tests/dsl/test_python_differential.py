"""An expression gives the same result in a Python flow as in plain Python, or the flow reports an error.

Flows go through the real compiler, result encoding, run-time type checks and evaluator; only the engine is left out.
"""

import builtins
import enum
import json
import random
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import pytest

import graft
from graft.errors import ExpressionError, InvalidFlow
from graft.expressions import evaluate
from graft.expressions.dataflow import PlanDataflow
from graft.plan.codec import decode, encode
from graft.usercode.functions import inspect_function
from graft.usercode.signatures import signature_of
from graft.worker.failures import StepFailure
from graft.worker.python.result_checks import check_uses
from graft.worker.results import encode_result
from graft_dsl import compile_documents
from graft_dsl.python.documents import write_documents
from graft_dsl.python.references import Misuse
from tests.support.matrices import sizes
from tests.support.python_flows import INSPECTION


class Color(enum.Enum):
    NONE = ""
    RED = "red"


class Rank(enum.Enum):
    LOW = 0
    HIGH = 70


class Rate(enum.Enum):
    FREE = Decimal("0")
    FULL = Decimal("0.19")


class Level(enum.IntEnum):
    OFF = 0
    HIGH = 6


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


@dataclass
class Price:
    amount: Decimal


@attrs.frozen
class Refund:
    amount: Decimal


@dataclass
class Tagged:
    amount: int
    note: str = field(compare=False)


class Line(NamedTuple):
    amount: Decimal
    day: date


class Row(TypedDict):
    amount: Decimal
    paid: bool


DECIMALS = [Decimal(text) for text in ("9.50", "9.5", "10.25", "0.00", "-3", "1E+2")]
EAST = timezone(timedelta(hours=2))
TIMESTAMPS = [datetime(2026, 3, 1, hour, tzinfo=zone) for hour, zone in ((12, EAST), (10, UTC), (11, UTC))]
VALUES = {
    int: [0, 1, 3, 9, -2],
    float: [0.0, 0.1, 9.5],
    bool: [True, False],
    str: ["a", "ab", "b c"],
    Decimal: DECIMALS,
    date: [date(2026, 2, 28), date(2026, 3, 1)],
    datetime: TIMESTAMPS,
    time: [timestamp.timetz() for timestamp in TIMESTAMPS],
    timedelta: [timedelta(0), timedelta(seconds=0.1), timedelta(seconds=0.2), timedelta(hours=-25)],
    Path: [Path("x/y"), Path("x-y"), Path("/x")],
    UUID: [UUID(int=9), UUID(int=10)],
    bytes: [b"", b"a", b"\xff\x00", b"abcd"],
    Color: list(Color),
    Rank: list(Rank),
    Rate: list(Rate),
    Level: list(Level),
    Access: list(Access),
    Price: [Price(amount) for amount in DECIMALS[:3]],
    Refund: [Refund(amount) for amount in DECIMALS[:3]],
    Tagged: [Tagged(1, "x"), Tagged(1, "y")],
    Line: [Line(amount, date(2026, 3, 1)) for amount in DECIMALS[:3]],
    Row: [Row(amount=amount, paid=True) for amount in DECIMALS[:3]],
    set[int]: [set(), {1, 9}, {9, 17, 1}, {3}],
    frozenset[Decimal]: [frozenset(DECIMALS[:1]), frozenset(DECIMALS[1:4])],
    list[int]: [[], [3, 1]],
    list[Decimal]: [[], DECIMALS, DECIMALS[:1], DECIMALS[1:2], DECIMALS[3:4]],
    list[datetime]: [TIMESTAMPS, TIMESTAMPS[:1], TIMESTAMPS[1:2]],
    list[Path]: [[Path("x-y"), Path("x/y")]],
    tuple[Decimal, str]: [(amount, "a") for amount in DECIMALS[:3]],
    dict[int, Decimal]: [{9: DECIMALS[0], 10: DECIMALS[2]}, {9: DECIMALS[1], 10: DECIMALS[2]}, {1: DECIMALS[3]}],
    dict[Decimal, int]: [{DECIMALS[0]: 1, DECIMALS[2]: 2}, {DECIMALS[1]: 1, DECIMALS[2]: 2}],
    dict[date, int]: [{date(2026, 3, 1): 1}],
    dict[datetime, int]: [{TIMESTAMPS[0]: 1}, {TIMESTAMPS[1]: 1}],
    dict[Rank, int]: [{Rank.HIGH: 1}],
    dict[str, int]: [{}, {"a": 1}, {"a": 2, "ab": 3}],
    Decimal | None: [None, *DECIMALS[2:4]],
    Decimal | int: [3, *DECIMALS[:4]],
    Decimal | str: ["a", *DECIMALS[:4]],
}
UNARY = [
    *("(-{})", "(~{})", "{}[0]", "{}[-1]", "{}[1:]", "{}.amount", "{}['amount']", "{}.value", "({} == None)"),
    *(
        f"fn.{name}({{}})"
        for name in ("len", "bool", "int", "float", "abs", "round", "sum", "min", "max", "sorted", "any", "all")
    ),
    *("fn.round({}, 1)", "template('{{:.1f}}', {})", "template('{{:8}}', {})", "expression('1 if x else 2', x={})"),
    "expression('[y for y in x if y]', x={})",
]
BINARY = [
    *(f"({{}} {symbol} {{}})" for symbol in ("+", "-", "*", "/", "//", "%", "==", "!=", "<", ">=", "&", "|")),
    *(
        "{}[{}]",
        "fn.max({}, {})",
        "([{}] == [{}])",
        "expression('x in y', x={}, y={})",
        "expression('x or y', x={}, y={})",
    ),
]
SOURCES = ["annotated", "unannotated", "param", "literal"]
IN_PYTHON = {"fn": builtins, "template": str.format, "expression": lambda text, **names: eval(text, names)}
ZONES = {"UTC": UTC, "EAST": EAST, "BERLIN": ZoneInfo("Europe/Berlin")}
IN_FLOW = ZONES | {"fn": graft.fn, "template": graft.template, "expression": graft.expression}


def stored(value):
    return json.loads(encode_result(value, None, 1 << 20))


def make_task(name, annotation, source):
    def produce(): ...

    produce.__name__ = produce.__qualname__ = name
    produce.__annotations__ = {"return": annotation} if source == "annotated" else {}
    return graft.task(produce)


def in_flow(text, operands):
    """Evaluate `text` in a flow. `operands` maps each name to its annotation, value and source."""
    tasks = {
        name: make_task(name, hint, source) for name, (hint, _, source) in operands.items() if "annotated" in source
    }
    functions = {name: inspect_function(name, task) for name, task in tasks.items()}
    values = {name: value for name, (_, value, _) in operands.items()}

    # Built from text, so that the compiler has no source file to analyze for every case.
    params = {name: hint for name, (hint, _, source) in operands.items() if source == "param"}
    scope = IN_FLOW | values | {"tasks": tasks, "value": graft.value}
    calls = "".join(f"{name} = tasks['{name}'](); " for name in tasks)
    exec(f"def generated({', '.join(params)}): value(0); {calls}return {{'result': {text}}}", scope)
    scope["generated"].__annotations__ = params

    documents = write_documents(graft.flow(scope["generated"]).recorded({}), INSPECTION)
    compiled = compile_documents(
        documents, Path(), python=lambda target, _: signature_of(functions[target[-1]]), allow_outside=True
    )
    plan = decode(encode(compiled.plan))
    dataflow = PlanDataflow(plan)
    variables = {"params": {name: stored(values[name]) for name in params}}
    for node in plan.root.nodes[1:]:
        check_uses(functions[node.name], values[node.name], dataflow.of(node.action))
        variables[f"{node.name}.out"] = stored(values[node.name])
    return evaluate(plan.root.outputs, variables.__getitem__)["result"]


def is_converted(template, values):
    """Return whether a documented conversion applies, so that Python is not the reference."""
    first, kinds = values[0], {type(value) for value in values}
    if template.startswith("template"):  # other values are formatted as their JSON
        return type(first) not in (int, float, str, Decimal)
    if isinstance(first, str | Access) and any(
        word in template for word in (" for ", "min({})", "max({})", "any", "all")
    ):
        return True  # only lists and tables are iterated
    if template == "(~{})":
        return type(first) is bool
    if len(values) == 1:  # keys become strings, and sets become lists
        has_converted_keys = isinstance(first, dict) and any(isinstance(key, int | Rank) for key in first)
        return (has_converted_keys and any(word in template for word in ("min", "max", "sorted", " for "))) or (
            isinstance(first, set | frozenset) and " for " in template
        )
    if "&" in template and kinds == {frozenset}:  # Python does not define which of two equal members is kept
        return any(a == b and str(a) != str(b) for a in first for b in values[1])
    if " in " in template and isinstance(values[1], list | tuple | set | frozenset | dict):
        kinds = {type(first), *map(type, values[1])}
    elif "=" not in template:
        return False
    # These compare equal to their stored forms.
    return len(kinds) > 1 and bool(
        kinds & {timedelta, Color, Rank, Rate} or kinds <= {list, set, frozenset} or kinds == {Price, Refund}
    )


def generate(rng, operands, depth, hint):
    """Return the text and the value of a random expression that is valid in Python."""
    if depth == 0:
        name = "abcdefgh"[len(operands)]
        operands[name] = (hint, rng.choice(VALUES[hint]), rng.choice(SOURCES if operands else SOURCES[:-1]))
        return name, operands[name][1]
    while True:
        used = dict(operands)
        template = rng.choice(rng.choice((UNARY, BINARY, BINARY)))
        parts = [generate(rng, used, depth - 1, hint)]
        if template in BINARY:
            parts.append(
                generate(rng, used, rng.randrange(depth), rng.choice((hint, int, *rng.sample(list(VALUES), 2))))
            )
        texts, values = zip(*parts, strict=True)
        try:
            value = eval(template.format("p", "q"), IN_PYTHON | dict(zip("pq", values, strict=False)))
            stored(value)
        except TypeError, ValueError, LookupError, AttributeError, ArithmeticError, StepFailure:
            continue
        if not is_converted(template, values):
            operands |= used
            return template.format(*texts), value


def differences(hint, seed, count):
    """Return the generated cases that went wrong, and how many gave the right result."""
    rng, wrong, right = random.Random(f"{seed} {hint}"), [], 0
    for _ in range(count):
        operands = {}
        text, value = generate(rng, operands, rng.choice((1, 1, 2)), hint)
        is_untyped = any(source == "unannotated" for _, _, source in operands.values())
        try:
            actual = in_flow(text, operands)
        except InvalidFlow, Misuse:
            continue
        except (ExpressionError, StepFailure) as error:
            if not is_untyped:
                wrong.append((text, operands, str(error)))
            continue
        expected = stored(value)
        actual = json.loads(json.dumps(actual).replace("+00:00", "Z").replace("-01 1", "-01T1"))  # other ISO spellings
        if isinstance(value, set | frozenset) and isinstance(actual, list):
            expected, actual = sorted(map(Decimal, expected)), sorted(map(Decimal, actual))
        if is_untyped and isinstance(expected, float):  # an undeclared timedelta is a float of seconds
            expected = pytest.approx(expected, abs=1e-6)
        if actual == expected:
            right += 1
        else:
            wrong.append((text, operands, actual, expected))
    return wrong, right


@pytest.mark.matrix
@pytest.mark.filterwarnings("ignore:Bitwise inversion:DeprecationWarning")  # `~True` in the oracle, since Python 3.12
@pytest.mark.parametrize("hint", VALUES, ids=lambda hint: hint.__name__ if type(hint) is type else str(hint))
@sizes("count", 32, 80)
def test_generated_expressions_agree_with_python(hint, count):
    wrong, right = differences(hint, seed=1, count=count)
    assert wrong == []
    assert right >= count // 16, "nearly everything was rejected"


DATES = [
    date(2024, 2, 29),
    date(2027, 1, 1),
    datetime.fromisoformat("2026-03-01T23:59:59.000005"),
    datetime(2026, 3, 29, 0, 30, tzinfo=UTC),  # just before the clocks in Berlin go forward
    datetime(2026, 10, 25, 2, 30, tzinfo=EAST),  # and back
    datetime(2026, 3, 28, 12, tzinfo=ZONES["BERLIN"]),
    datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZONES["BERLIN"]),
]
DATE_STEPS = [
    *("({} + b)", "({} - b)", "({} - 2 * b)", "({} - a)", "{}.date()", "{}.replace(day=30)", "{}.replace(hour=4)"),
    *(f"{{}}.astimezone({zone})" for zone in ZONES),
]
DATE_READS = [
    *(f"{{}}.{name}" for name in ("year", "day", "hour", "microsecond", "days", "seconds")),
    *(f"{{}}.{name}()" for name in ("weekday", "isoweekday", "isoformat", "timestamp", "total_seconds")),
    *("{}", "{}.strftime('%a %-d %b %G-%V %z %%')", "template('at {{:%Y/%m/%d %H:%M}}', {})", "({} < a)"),
]


@pytest.mark.matrix
@pytest.mark.parametrize("start", DATES, ids=str)
def test_generated_date_expressions_agree_with_python(start):
    rng, right = random.Random(str(start)), 0
    for _ in range(120):
        text, shift = "a", timedelta(hours=rng.choice((1, 24, -25, 0.001)))
        for template in (*rng.choices(DATE_STEPS, k=rng.randrange(3)), rng.choice(DATE_READS)):
            text = template.format(text)
        try:
            expected = stored(eval(text, IN_PYTHON | ZONES | {"a": start, "b": shift}))
        except TypeError, ValueError, AttributeError:
            continue
        is_zoned = isinstance(getattr(start, "tzinfo", None), ZoneInfo)  # which a param cannot be
        source = rng.choice(["annotated", "literal" if is_zoned else "param"])
        operands = {"a": (type(start), start, source), "b": (timedelta, shift, rng.choice(["annotated", "param"]))}
        try:
            actual = in_flow(text, operands)
        except InvalidFlow, StepFailure:
            assert is_zoned or "BERLIN" in text, text
        except ExpressionError:
            assert start.tzinfo is None, text  # Python would use the machine's time zone
        else:
            assert str(actual).replace("+00:00", "Z") == str(expected).replace("+00:00", "Z"), text
            right += 1
    assert right >= 15, "nearly everything was rejected"
