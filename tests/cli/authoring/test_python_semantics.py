"""Python values keep their meaning through real runs: in operators, in arguments, and in loops."""

import json
from contextlib import nullcontext
from textwrap import dedent, indent

import pytest

from graft.errors import InvalidFlow
from graft.plan.codec import plan_hash
from graft_dsl import to_toml
from tests.support.matrices import release_except
from tests.support.python_flows import compile_python

HEAD = """
import attrs
from contextlib import contextmanager
from dataclasses import InitVar, dataclass, field
from datetime import date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, NamedTuple, TypedDict
from zoneinfo import ZoneInfo
from graft import NodeResult, Param, approval
from graft import expression, flow, fn, index, item, scope, shell, state, task, template, value

@task
def price(text: str) -> Decimal: return Decimal(text)
@task
def loose(text): return Decimal(text)
@task
def order() -> dict: return {"lines": [{"net": Decimal("9.50")}, {"net": Decimal("10.25")}], "count": 6, "ok": True}
@task
def same(x: Decimal) -> Decimal: return x
@task
def add_one(n: int) -> int: return n + 1
@task
def noon() -> datetime: return datetime(2026, 3, 28, 12, tzinfo=ZoneInfo("Europe/Berlin"))
@task
def give(): return NodeResult(1, state={"net": Decimal("9.50")})
@flow
def double(x): return value(x + x)
@flow
def nested(x): return double(x)
@flow
def taxed(x: Decimal): return value(x * Decimal("1.2"))
"""


@pytest.fixture
def flow_of(write):
    def write_flow(body, params="", head="", keys=""):
        write("money.py", f"{HEAD}{dedent(head)}\n@flow({keys})\ndef main({params}):\n{indent(dedent(body), '    ')}\n")
        return "money.py:main"

    return write_flow


def result_of(result):
    assert result.code == 0, result.err
    return json.loads(result.out)["result"]


def test_a_decimal_over_the_limit_waits_for_approval(graft, flow_of):
    target = flow_of("""
        amount, limit = price("1200.00"), price("500.00")
        same(amount).after(approval("review", "Pay?").when(amount > limit))
        return amount + limit
    """)
    assert "Pay?" in graft("run", target, "--id", "refund").err
    assert graft("approve", "refund/review").code == 0
    graft("resume", "refund")
    assert "1700.00" in graft("show", "refund", "--json").out


RESULTS = {
    "operators": ('a, b = price("9.50"), price("10.25"); return [a + b, a < b, add_one(5) & 3]', ["19.75", True, 2]),
    "map": ('return fn.sum(same.map(price.map(["9.50", "10.25"]), item * 2))', "39.50"),
    "literal items": ('return same.map([Decimal("9.5"), Decimal(10)], item + item)', ["19.0", "20"]),
    "int keys": ("return value(index * 2, for_each={9: 0})", {"9": 18}),
    "matrix": ('return value(item.x * 2, matrix={"x": [Decimal("9.5")]})', ["19.0"]),
    "params": ('return [price("9.50") < limit, day + timedelta(days=1), value(limit) * 2]', [True, "2026-03-01", "20"]),
    "sub-flow": ('return taxed(price("10")) + taxed(Decimal(5))', "18.0"),
    "untyped sub-flow": ('return nested(price("9.50")) + nested(limit)', "39.00"),
    "when": ('return [fn.default(value(1).when(price(text)), 0) for text in ("0.00", "2")]', [0, 1]),
    "returns": ('return shell("echo 9.50", returns=Decimal) + limit', "19.50"),
    "environment": ("""return shell('echo "$X"', env={"X": limit + limit})""", "20"),
    "untyped with typed": ('return [loose("9.50") < limit, loose("9.50") + limit]', [True, "19.50"]),
    "untyped passed on": (
        'o = order(); return [same(o.lines[0].net), o.count & 3, o.ok & o.ok, "$" + loose("1")]',
        ["9.50", 2, True, "$1"],
    ),
    "long literal": (
        'return value(expression("x in y", x=day, y=[date(2026, 1, 1) + timedelta(n) for n in range(500)]))',
        True,
    ),
    "mapped scope": (
        'with scope("s", for_each=["9.5", "10"]) as s: price(item)\nreturn fn.max(s.column("price"))',
        "10",
    ),
    "previous round": (
        'with scope("s") as s: n = value(fn.default(s["value"], 0) + price("4.5"))\n'
        "s.repeat(until=n > limit, max=5)\nreturn n",
        "13.5",
    ),
}


@pytest.mark.parametrize(
    ("body", "expected"), release_except(RESULTS.values(), in_ci={0, 1, 5, 7, 12, 15}), ids=RESULTS
)
@pytest.mark.release
def test_a_flow_and_its_export_compute_as_python_does(graft, flow_of, write, body, expected):
    target = flow_of(body, "limit: Decimal = Decimal(10), day: date = date(2026, 2, 28)")
    assert result_of(graft("run", target, "-q")) == expected
    for name, document in compile_python(target).documents.items():
        write(name, to_toml(document.table))
    assert "the plans are the same" in graft("diff", target, "main.toml").err


@pytest.mark.parametrize(
    ("body", "message"),
    release_except(
        [
            ('value(1).when(loose("1200") > loose("500"))', "the result has the undeclared type Decimal"),
            ('return loose("1", executor="process") * 2', "undeclared type Decimal"),
            ('return fn.max(order().lines.column("net"))', "the result.lines[0].net has"),
            ("return value(item.net * 2, for_each=order().lines)", "`item.net * 2`"),
            ('return nested(value(loose.map(["1"]))[0])', "`params.x + params.x`"),
            ('value(1).when(loose("0"))', "undeclared type Decimal"),
            ("return noon() + timedelta(days=1)", "Europe/Berlin"),
            ("return value(state.net * 2).after(give())", "state.net has"),
        ],
        in_ci={0, 1, 2, 6, 7},
    ),
)
def test_a_step_fails_if_the_flow_would_misread_its_result(graft, flow_of, body, message):
    result = graft("run", flow_of(body, keys='state={"net": {"type": "any"}}'), "-q")
    assert result.code == 1
    assert message in " ".join(result.err.split())


def test_a_declared_state_field_keeps_its_type(graft, flow_of):
    target = flow_of("return value(state.net * 2).after(give())", keys='state={"net": {"default": Decimal(0)}}')
    assert result_of(graft("run", target, "-q")) == "19.00"


def test_an_undo_computes_with_the_result_of_its_item(graft, flow_of, tmp_path):
    head = "def refund(x: Decimal): Path('refunded').write_text(str(x))"
    graft("run", flow_of('p = price.map(["9.50"]); p.undo(refund, p + p); shell("false").after(p)', head=head))
    assert (tmp_path / "refunded").read_text() == "19.00"


def test_a_cached_result_does_not_bypass_the_check(graft, flow_of, write):
    flow_of("value(1)")
    text = "[nodes.a]\npython = 'money:loose'\nwith.text = '9.50'\ncache = '1h'\n[outputs]\nresult = '${ a.out%s }'"
    assert result_of(graft("run", str(write("flow.toml", text % "")), "-q")) == "9.50"
    assert "undeclared type Decimal" in graft("run", str(write("flow.toml", text % " * 2")), "-q").err


def test_a_flow_file_computes_with_decimals_and_keeps_durations_in_seconds(graft, flow_of, write):
    flow_of("value(1)", head="def wait() -> timedelta: return timedelta(seconds=150)")
    text = """
        nodes.a = { python = "money:price", with.text = "9.50" }
        nodes.b.python = "money:wait"
        outputs.result = "${ [a.out + a.out, 1 < a.out < '10.25', 'EUR ' + a.out, f'{a.out:.1f}', b.out // 60] }"
    """
    assert result_of(graft("run", str(write("flow.toml", text)), "-q")) == ["19.00", True, "EUR 9.50", "9.5", 2]
    assert "the plans are the same" in graft("diff", "--run", "last", "flow.toml").err


@pytest.mark.parametrize(
    ("body", "params", "advice"),
    [
        ('return price("1") * 1.5', "", "make both operands a `Decimal`"),
        ('return price("1") > "500"', "", "make both operands a `Decimal`"),
        ("return noon().tzinfo", "", "in a task"),
        ("return noon() > date(2026, 1, 1)", "", "in a task"),
        ('return [double(price("1")), double("a")]', "", "annotate the params"),
        ('return price("1") + x', "x: Decimal | None = None", "may be null"),
        ("value(x)", "x: Annotated[Decimal, Param(max=500)]", "not its value"),
        ('value(fn.as_type("1", "Money"))', "", "not a supported Python type"),
        ('value({1: "a", "1": "b"})', "", "distinct strings"),
    ],
)
def test_an_unsupported_operation_does_not_compile(graft, flow_of, body, params, advice):
    result = graft("check", flow_of(body, params))
    assert result.code == 2
    assert advice in result.out + result.err


def test_a_decimal_for_an_unannotated_parameter_is_refused(flow_of):
    with pytest.raises(InvalidFlow, match="receives a Decimal as a string"):
        compile_python(flow_of('loose(price("1"))'))


def test_a_flow_without_such_operations_keeps_its_released_plan(flow_of):
    body = """
        o = order()
        value([home, date(2026, 1, 1), timedelta(1)]).when(go & ~o.ok & (day > date(2026, 1, 1)))
        value(template("{}/{}", home, item), for_each=[Path("a")]).when((wait > timedelta(1)) | o.ok)
        return [same(price("1")), o.count + 1, go | ~go]
    """
    plan = compile_python(flow_of(body, "go: bool, day: date, home: Path, wait: timedelta")).plan
    assert plan_hash(plan)[:16] == "f00eb797f6abcbce"


CLASSES = """
@dataclass
class Card: number: int
@dataclass
class GiftCard(Card): left: int
@dataclass
class Cash: coins: int
@dataclass
class Token: coins: int
@dataclass
class Price:
    cents: int
    def __post_init__(self): self.cents *= 100
@attrs.define
class Weight:
    grams: int
    def __attrs_post_init__(self): self.grams *= 1000
@dataclass
class Email:
    text: str
    def __post_init__(self): self.text = self.text.lower()
@dataclass
class Scaled:
    n: int
    factor: InitVar[int]
    def __post_init__(self, factor): self.n *= factor
class Row(TypedDict):
    id: int
class Pair(NamedTuple):
    way: Card | Cash
    price: Price
@task
def make() -> dict: return {"x": %s}
@task
def see(x: %s) -> str: return repr(x)
"""


@pytest.mark.parametrize(
    ("given", "annotation", "expected"),
    release_except(
        [
            ("Card(1)", "Card | Cash", "Card(number=1)"),
            ("{'id': 1, 'note': 'x'}", "Row", "{'id': 1, 'note': 'x'}"),
            ("Price(1)", "Price", "Price(cents=100)"),
            ("[Weight(1), None]", "list[Weight | None]", "[Weight(grams=1000), None]"),
            ("{1: Pair(Cash(2), Price(1))}", "dict[int, Pair]", "{1: Pair(way=Cash(coins=2), price=Price(cents=100))}"),
            ("{'text': 'A'}", "Email", "Email(text='a')"),
            ("GiftCard(1, 2)", "Card", "GiftCard(number=1, left=2)"),
            ("[{Path('a'): 1}]", "list[dict[Path, int]]", "[{PosixPath('a'): 1}]"),
            ("Scaled(2, 3)", "Scaled", "Scaled(n=6)"),
            ("date(2026, 3, 1)", "datetime | date", "datetime.date(2026, 3, 1)"),
        ],
        in_ci={0, 2, 4, 6},
    ),
)
def test_an_argument_equals_the_value_that_was_passed(graft, flow_of, given, annotation, expected):
    target = flow_of(f"return [see(make().x), see({given})]", head=CLASSES % (given, annotation))
    assert result_of(graft("run", target, "-q")) == [expected] * 2


def test_a_declared_instance_keeps_a_field_that_its_hook_would_reset(graft, flow_of):
    head = CLASSES % (0, "Email") + "@task\ndef edited() -> Email: e = Email('a'); e.text = 'B'; return e"
    assert result_of(graft("run", flow_of("return see(edited())", head=head), "-q")) == "Email(text='B')"


def test_the_hook_runs_for_a_returned_dict_and_not_again_for_an_instance(graft, flow_of):
    head = CLASSES % ("[{'cents': 1}, Price(2)]", "list[Price]")
    result = graft("run", flow_of("return see(make().x)", head=head), "-q")
    assert result_of(result) == "[Price(cents=100), Price(cents=200)]"


def test_the_hook_runs_once_for_a_literal(graft, flow_of):
    target = flow_of("return [see({'cents': 1}), see(Price(2))]", head=CLASSES % (0, "Price"))
    assert result_of(graft("run", target, "-q")) == ["Price(cents=100)", "Price(cents=200)"]


def test_outside_input_is_still_constructed(graft, flow_of):
    target = flow_of("return see(x)", "x: Price", CLASSES % (0, "Price"))
    assert result_of(graft("run", target, "-q", "--x", '{"cents": 1}')) == "Price(cents=100)"


def test_classes_that_json_cannot_tell_apart_keep_their_type(graft, flow_of):
    head = CLASSES % ("Token(1)", "Cash | Token")
    assert result_of(graft("run", flow_of("return see(make().x)", head=head), "-q")) == "Token(coins=1)"


def test_a_dict_that_fits_two_classes_fails_the_step(graft, flow_of):
    result = graft("run", flow_of("see(make().x)", head=CLASSES % ("{'coins': 1}", "Cash | Token")))
    assert "fits Cash and Token equally well" in " ".join(result.err.split())


LOOPS = {
    "repeat": 'with scope("s") as s:\n%s\ns.repeat(until=index == 2, max=3)',
    "keyword": 'with scope("s", repeat={"until": index == 2, "max": 3}):\n%s',
    "map": 'with scope("s", for_each=[1, 2]):\n%s',
    "helper": '@contextmanager\ndef loop():\n  with scope("s", for_each=[1, 2]): yield\nwith loop():\n%s',
}


@pytest.mark.parametrize("loop", release_except(LOOPS.values(), in_ci={0, 2}), ids=LOOPS)
@pytest.mark.parametrize(
    ("before", "body", "is_carried"),
    [
        ("n = 0", "n = add_one(n)", True),
        ("n = add_one(0)", "n += add_one(1)", True),
        ("n = None", "m = value(n); n = m.next", True),
        ("a, b = 0, 1", "a, b = b, add_one(a)", True),
        ("n = 0", "n += 1; add_one(n)", True),
        ("n = 0", "n = add_one(n + 5)", True),
        ("n = 0", "value(n := add_one(n))", True),
        ("n = 0", "with scope('inner'): n = add_one(n)", True),
        ("d = {'n': 0}", "d['n'] = add_one(d['n'])", True),
        ("d = {'n': 0}", "d.update(n=add_one(d['n']))", True),
        ("d = {'n': 0}", "d = {'n': add_one(d['n'])}", True),
        ("d = {}", "d['n'] = add_one(d.get('n', 0))", True),
        ("o = SimpleNamespace(n=0)", "o.n = add_one(o.n)", True),
        ("xs = [0]", "xs.append(add_one(xs[-1]))", True),
        ("xs = []", "xs = [*xs, add_one(1)]; value(xs)", True),
        ("n = 0\ndef bump():\n  nonlocal n\n  n = add_one(n)", "bump()", True),
        ("global N\nN = 0", "N = add_one(N)", True),
        ("n = 0", "n = add_one(0); n = add_one(n)", False),
        ("n = 0", "m = add_one(n); value([n for n in (m, m)])", False),
        ("n = 0", "for n in (1, 2): add_one(n)", False),
        ("last = value(1)", "last = value(2).after(last)", False),
        (
            "last = None",
            "for k in (1, 2):\n  step = value(k)\n  if last is not None: step.after(last)\n  last = step",
            False,
        ),
        ("i = 0", "i += 1; add_one(1, name=f'step{i}')", False),
        ("steps = []", "steps.append(value(1)); value(2).after(*steps)", False),
        ("d = {'a': 1, 'b': None}", "d['b'] = add_one(d['a']); add_one(d['b'])", False),
    ],
)
def test_only_loop_carried_variables_are_rejected(flow_of, loop, before, body, is_carried):
    target = flow_of(f"{before}\n{loop % indent(body, '  ')}")
    with pytest.raises(InvalidFlow, match="GR608") if is_carried else nullcontext():
        compile_python(target)


@pytest.mark.parametrize(
    ("body", "is_carried"),
    [
        ("n = add_one(n).repeat(until=index == 2, max=3)", True),
        ("n = add_one(n).repeat(until=lambda n: n > 0, max=3)", False),
        ("with scope('once'): n = add_one(n)", False),
    ],
)
def test_a_repeated_step_does_not_feed_itself(flow_of, body, is_carried):
    with pytest.raises(InvalidFlow, match="GR608") if is_carried else nullcontext():
        compile_python(flow_of(body, "n: int"))
