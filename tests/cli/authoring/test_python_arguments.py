"""A task receives what the flow passed, and no test on a reference is decided silently at compile time."""

import pytest

from graft.errors import InvalidFlow
from tests.cli.authoring.test_python_semantics import flow_of, result_of  # noqa: F401 - a fixture
from tests.support.matrices import release_except
from tests.support.python_flows import compile_python

# ruff: noqa: F811

TASKS = """
import enum, json
from collections import Counter
class Color(enum.Enum): RED = "red"
class Access(enum.IntFlag): READ = 1
@dataclass
class Ticket:
    status: str = ""
    def __post_init__(self): self.status = "new"
@task
def paid(): ticket = Ticket(); ticket.status = "paid"; return [ticket]
@task
def status(tickets: list[Ticket]): return tickets[0].status
@task
def echo(x): return x
@task
def color() -> Color: return Color.RED
@task
def access() -> Access: return Access.READ
@task
def letters(text: str) -> Counter[str]: return Counter(text)
@task
def maybe() -> int | None: return None
@task
def exceeds(a, b): return a > b
@task
def largest(prices: list): return max(prices)
@task
def dearest(order: dict): return max(order["lines"], key=lambda line: line["net"])
@task
def label(x, unit: str): return [unit + x, f"{x}", json.dumps(x), Decimal(x) * 2]
@task
def converted(order):
    count = order["count"] * 2
    for line in order["lines"]:
        line["net"] = Decimal(line["net"])
    return [count, max(line["net"] for line in order["lines"])]
def or_zero(x): return 0 if x is None else x
def chain(previous=None): return value(1) if previous is None else value(1).after(previous)
"""


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("xs = [1]; first = echo(xs); xs.append(2); return [first, echo(xs)]", [[1], [1, 2]]),
        ("xs = [1]; first = echo.map(xs); xs.clear(); return first", [1]),
        ("d = {'a': [1]}; first = value(d); d['a'][0] = 2; return first", {"a": [1]}),
        ("env = {'X': 'a'}; first = shell('echo $X', env=env); env['X'] = 'b'; return first", "a"),
        ("t = Ticket(); first = echo(t); t.status = 'paid'; return first", {"status": "new"}),
    ],
)
def test_a_step_gets_its_arguments_as_they_were_at_the_call(graft, flow_of, body, expected):
    assert result_of(graft("run", flow_of(body, head=TASKS), "-q")) == expected


def test_an_undeclared_instance_keeps_a_field_that_its_hook_would_reset(graft, flow_of):
    assert result_of(graft("run", flow_of("return status(paid())", head=TASKS), "-q")) == "paid"


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("exceeds(price('1200'), price('500'))", "`a > b`"),
        ("exceeds(Decimal(1200), Decimal(500))", "`a > b`"),
        ("exceeds(limit, limit)", "`a > b`"),
        ("largest(price.map(['9', '10']))", "`max(prices)`"),
        ("return color() is Color.RED", "`color() == Color.RED`"),
        ("return (add_one(1) > 0) is True", "`is` is evaluated"),
        ("return type(add_one(1)) == int", "`type` is evaluated"),
        ("return hasattr(order(), 'x')", "`hasattr` is evaluated"),
        ("match color():\n  case Color(): value(1)", "`match` is evaluated"),
        ("if size is None: size = 5\nvalue(size)", "`fn.default(size, …)`"),
        ("return or_zero(maybe())", "`fn.default(x, …)`"),
        ("def local(y): return or_zero(x=y)\nvalue(local(size))", "`fn.default(x, …)`"),
        ("return access() | -8", "`|` to Flag and int"),
        ("return letters('aa') | letters('a')", "`|` to Counter"),
    ],
)
def test_a_flow_that_would_differ_from_python_does_not_compile(flow_of, body, message):
    with pytest.raises(InvalidFlow) as caught:
        compile_python(flow_of(body, "limit: Decimal, size: int | None = None", TASKS))
    assert any(message in f"{diagnostic.message} {diagnostic.suggestion}" for diagnostic in caught.value.diagnostics)


@pytest.mark.parametrize(
    ("body", "message"),
    release_except(
        [
            ("exceeds(loose('1200'), loose('500'))", "`a > b` in `money:exceeds`"),
            ("largest(loose.map(['9', '10'], executor='process'))", "`max(prices)`"),
            ("dearest(order())", "the result.lines[0].net has the undeclared type Decimal"),
        ],
        in_ci={0, 2},
    ),
)
def test_a_step_fails_if_a_later_task_would_misread_its_result(graft, flow_of, body, message):
    result = graft("run", flow_of(body, head=TASKS), "-q")
    assert result.code == 1
    assert message in " ".join(result.err.split())


def test_harmless_uses_keep_working(graft, flow_of):
    body = "return [label(loose('2'), '$'), converted(order()), or_zero(add_one(1)), chain(maybe()), access() | 2]"
    expected = [["$2", "2", '"2"', "4"], [12, "10.25"], 2, 1, 3]
    assert result_of(graft("run", flow_of(body, head=TASKS), "-q")) == expected


def test_a_numeric_string_that_passed_the_checks_is_cached(graft, flow_of, tmp_path):
    head = "@task(cache='1h')\ndef code():\n  with open('calls', 'a') as file: file.write('x')\n  return '12'"
    target = flow_of("return code() * 2", head=head)
    assert [result_of(graft("run", target, "-q")) for _ in range(2)] == ["1212"] * 2
    assert (tmp_path / "calls").read_text() == "x"


@pytest.mark.parametrize(
    "command",
    [("run", "flow.toml", "--from", "b"), ("upgrade", "first", "--to", "flow.toml")],
    ids=lambda words: words[0],
)
@pytest.mark.release
def test_a_reused_result_is_not_misread_by_a_new_expression(graft, flow_of, write, command):
    flow_of("value(1)")
    text = "nodes.a = { python = 'money:loose', with.text = '9.50' }\nnodes.b = { needs = ['a'], %s }"
    write("flow.toml", text % "run = 'false'")
    graft("run", "flow.toml", "--id", "first")
    write("flow.toml", text % "value = '${ a.out * 2 }'")
    refusal = graft(*command).err
    assert "may hold a Decimal" in refusal
    assert graft(*command, *refusal.partition("if it is a string:")[2].split()).code == 0


@pytest.mark.parametrize(
    "body",
    [
        "return value(fn.sum(price.map(['1'])) * limit)",
        "return 1 // fn.int((price('1') > Decimal(500)) & (price('1') > 500))",
        "p = price('1'); return ['$' + p, value(p) / 2]",
        "return approval('Pay?', fields={'amount': Decimal}).amount - limit",
    ],
)
@pytest.mark.slow
def test_a_mocked_decimal_is_a_number(graft, flow_of, body):
    result = graft("sim", flow_of(body, "limit: Decimal"), "--seed", "0", "--only", "none")
    assert result.code == 0, result.out + result.err
    assert "the run succeeds" in result.out + result.err


@pytest.mark.slow
def test_a_simulation_accepts_its_own_examples_of_params(graft, flow_of):
    params = "a: dict[int, Decimal], b: dict[Decimal, int], c: tuple[int], d: list[Decimal], e: bytes"
    result = graft("sim", flow_of("return price('1')", params), "--seed", "0", "--only", "none")
    assert result.code == 0, result.out + result.err
