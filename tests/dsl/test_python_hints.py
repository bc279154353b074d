"""Following a hint in a Python flow gives a flow that compiles without a warning, and does what was meant."""

import re

import pytest

from graft_dsl.codes import CODES
from graft_dsl.python.hints import HINTS_BY_HINT, HINTS_BY_MESSAGE
from tests.support.flow_bodies import diagnostics_of, simulate_without_warnings, write_flow

PARAMS = "n: int = 2, ns: list[int] = [1, 2], maybe: list[int] | None = None, text: str | None = None"
HEAD = """
import dataclasses, decimal, inspect
@task
def parse(text: str) -> dict: return json.loads(text)
@task
def forget(ctx, parsed=None) -> None: ...
@task(undo=forget)
def remember() -> int: return 1
@task(queue='mail')
def apologize() -> None: ...

def logged(function):
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))

@logged
@task
def below() -> None: ...

@task
@logged
def above() -> None: ...

@task
@logged
def injected(database) -> None: ...

@dataclasses.dataclass
class Payment:
    cents: int
    def __post_init__(self): assert self.cents >= 0

@flow
async def payment(): await signal("paid", returns=Payment)

class Steps:
    def pairs(self, read):
        with scope("rows", for_each=[1]) as rows:
            self.row = read() if read else item
            value("pairs", [self.row, expression("item")], for_each=[3])
        return rows.column("pairs")

@task
def price() -> decimal.Decimal: return decimal.Decimal(1)

@task
def unannotated(amount) -> None: ...

@task
def annotated(amount: decimal.Decimal) -> None: ...

def ran(step): return status_of(step) == "succeeded"
"""


EDIT = re.compile("«(.*?)→(.*?)»", re.DOTALL)
"""The mistake in a flow, and what the hint says to write instead."""

SKIPPED = "gate = value('gate', 1).when(n > 5)\n"
GUARD = "gate = fail('no', when=n > 5)\n"
HANDLED = "gate = fail('gate', 'no').when(n > %d).on_failure('continue')\n"
REFUSED = "with scope('gate', when=n > %d, on_failure='continue') as gate:\n    fail('no')\n"
ALONE = "return ran(value(1«→, join='%s'»).after(gate))"
WITH_INPUT = "return ran(value(value(1)«→, join='%s'»).after(gate))"
WITH_START = "return ran(value(1«→, join='none_failed'»).after(gate«→, value('start', 0)»))"
MOVED = "done = value(ran(value(1«→, join='all_succeeded'»).after(gate)))\nreturn done"
VALIDATED = "checked = value('checked', 1 / (n - %d)).on_failure('continue')\n"
BACKUP = "gate = value('gate', 1).when(n > 5).after(%s)\n"
EITHER = "return ran(value(1«→, join='none_failed'»).after(value(1).when(n == 1), value(2).when(n == 2)))"
UNORDERED = "\nreturn ran(parse('1')«→.after(gate)»)"
RACE = """
fast, slow = sleep('fast', '1s'), sleep('slow', '1d')
first = value('first', %s, join='any_succeeded').after(fast, slow)
return [value(%s)%s, status_of(slow)]
"""
CARRY = """
«k = 0→»
with scope('s'«→, carry={'k': 0}») as s:
    «k→s.k» = value(«k→s.k» + 1)
s.repeat(until=index == 2, max=3)
return «k→s.k»
"""
CAUGHT = """
with scope('pay') as pay: fail('no', when=n > 5)
pay.catch(to=(declined := value('declined', 0)))
return ran(value(value(1)«→, join='%s'»).after(declined))
"""
TWO_STEPS = "with scope('s'%s) as s:\n    a = value('a', 1); b = value('b', %s)\nreturn %s"

SUB_FLOW = "@flow\ndef twice(x: int): return value(x * 2)\nwith scope('s', %s) as s: doubled = twice%s\nreturn %s"
HINTS = [  # the code, a part of its hint, the flow, and its result
    ("GR222", '`join="all_succeeded"`', SKIPPED + ALONE % "all_succeeded", False),
    ("GR222", '`join="all_succeeded"`', SKIPPED + WITH_INPUT % "all_succeeded", False),
    ("GR222", '`join="all_succeeded"`', SKIPPED + "gate = value(gate)\n" + WITH_INPUT % "all_succeeded", False),
    ("GR222", '`join="all_done"`', SKIPPED + ALONE % "all_done", True),
    ("GR222", '`join="all_done"`', SKIPPED + WITH_INPUT % "all_done", True),
    ("GR222", '`join="none_failed"`', REFUSED % 5 + WITH_INPUT % "none_failed", True),
    ("GR222", '`join="none_failed"`', REFUSED % 0 + WITH_INPUT % "none_failed", False),
    ("GR222", "a step that always runs", REFUSED % 5 + WITH_START, True),
    ("GR222", "a step that always runs", REFUSED % 0 + WITH_START, False),
    ("GR222", "a step that always runs", VALIDATED % 0 + BACKUP % "checked" + WITH_START, True),
    ("GR222", "a step that always runs", VALIDATED % 2 + BACKUP % "checked" + WITH_START, False),
    ("GR222", "a step that always runs", VALIDATED % 2 + BACKUP % "value(value(checked))" + WITH_START, False),
    ("GR222", 'at least one dependency succeeds, set `join="none_failed"`', EITHER, True),
    ("GR222", "pass the scope", f"with scope('s') as s: {SKIPPED}return ran(value(1).after(«gate→s»))", True),
    ("GR222", "move it into that scope", f"with scope('s'):\n    {SKIPPED}«→    »{MOVED}", False),
    ("GR204", "a step that always runs", HANDLED % 5 + WITH_START, True),
    ("GR204", "a step that always runs", HANDLED % 0 + WITH_START, False),
    ("GR204", '`join="all_done"`', GUARD + ALONE % "all_done", True),
    ("GR204", '`join="any_failed"`', "gate = fail('no').on_failure()\n" + ALONE % "any_failed", True),
    ("GR226", '`join="all_done"`', GUARD + "return ran(parse('1'«→, join='all_done').after(gate»))", True),
    ("GR226", "`.after()`", "gate = approval('Go?')" + UNORDERED, True),
    ("GR223", "`.after()`", "gate = sleep('5s')" + UNORDERED, True),
    ("GR223", "`.after()`", "with scope('s') as gate: signal('go')" + UNORDERED, True),
    ("GR223", "declare it last", "«sleep('5s'); →»parse('1')«→; sleep('5s')»\nreturn 1", 1),
    ("GR224", "only in `first`", RACE % ("«0→ran(slow)»", "«ran(slow)→first»", ""), [False, "cancelled"]),
    ("GR224", "explicit dependency", RACE % ("0", "ran(slow)", "«→.after(slow)»"), [True, "succeeded"]),
    ("GR218", '`join="all_succeeded"`', CAUGHT % "all_succeeded", False),
    ("GR218", '`join="none_failed"`', CAUGHT % "none_failed", True),
    ("GR126", "fn.default(", "return ran(value(template('a{}', «text→fn.default(text, 'b')»)))", True),
    ("GR310", "annotate", "return ran(«unannotated→annotated»(price()))", True),
    ("GR018", "rename", "value('a', 1)\nreturn value(«'a'→'b'», 2)", 2),
    ("GR019", "call a task", "with scope('s'): «pass→parse('1')»\nreturn 1", 1),
    ("GR010", ".after(step)", "return value(2«, after=→).after(»value(1))", 2),
    ("GR012", ".after(step)", "return value(2«, needs=→).after(»value(1))", 2),
    ("GR123", "fn.default(step, fallback)", SKIPPED + "return «gate→fn.default(gate, 7)»", 7),
    ("GR202", "directly", TWO_STEPS % ("", "«s.a→a»", "b"), 1),
    ("GR301", "pass it in the call", "return ran(parse(«→'1'»))", True),
    (
        "GR301",
        "__signature__",
        "«→injected.function.__signature__ = inspect.Signature()»\nreturn ran(injected())",
        True,
    ),
    ("GR304", "fn.default(…, '')", "return ran(shell('true', env={'A': «text→fn.default(text, '')»}))", True),
    ("GR307", "fn.default(x, [])", "return echo.map(«maybe→fn.default(maybe, [])»)", []),
    ("GR504", "@flow(resources=", "return ran(parse('1', uses={'db': 1}))", True),
    ("GR604", ".map(items)", "return echo.map(«first=→»ns)", ["1:-", "2:-"]),
    ("GR604", "parameter=item", "return echo.map(«second=ns→ns, 0, second=item»)", ["0:1", "0:2"]),
    ("GR604", "in the call", "return ran(«task(functools.partial(json.loads, '1'))()→parse('1')»)", True),
    ("GR604", "*steps", "return value(1).after(«→*»[value(2)])", 1),
    ("GR604", "(a) & (b)", "return ran(value(1).when(«n > 0).when(n < 0→(n > 0) & (n < 0)»))", False),
    ("GR604", 'column("b")', TWO_STEPS % (", for_each=ns", "item", "«b→s.column('b')»"), [1, 2]),
    ("GR605", "expression(", "return value(«'${ params.n }'→expression('params.n')»)", 2),
    ("GR606", "a param", "return ran(parse(«str(date.today())→fn.str(n)»))", True),
    ("GR607", "finally_()", "«try: →»parse('1')\n«finally→with finally_()»: value(1)\nreturn 1", 1),
    ("GR608", 'carry={"k": …}', CARRY, 3),
    ("GR609", 'expression("item")', "return Steps().pairs(«None→lambda: expression('item')»)", [[[1, 3]]]),
    ("GR610", "above all others", "return ran(«below→above»())", True),
    ("GR614", "`.undo(forget)`", "return ran(parse('{}'«, undo=→).undo(»forget))", True),
    ("GR614", "`.undo(forget)`", "return ran(«parse.using(undo=forget)('{}')→parse('{}').undo(forget)»)", True),
    ("GR614", "`.undo(forget)`", "return ran(remember()«→.undo(forget)»)", True),
    ("GR615", "using(queue=…)", "return ran(parse('{}').undo(apologize«→.using(queue='mail')»))", True),
    ("GR613", "async sub-flow", "return ran(«signal('paid', returns=Payment)→payment()»)", True),
    (
        "GR612",
        '.column("result")',
        SUB_FLOW % ("for_each=ns", "(item)", "s.column('twice')«→.column('result')»"),
        [2, 4],
    ),
    ("GR612", "`.result`", SUB_FLOW % ("for_each=ns", "(item)", "value(s[1].twice«→.result»)"), 4),
    ("GR612", "`.result`", SUB_FLOW % ("", "(n)", "[s.twice«→.result»]"), [4]),
    ("GR612", '.column("result")', SUB_FLOW % ("", ".map(ns)", "s.twice«→.column('result')»"), [2, 4]),
    (
        "GR612",
        'value("NAME", …)',
        SUB_FLOW % ("for_each=[0]", ".map(ns)«→; value('kept', doubled)»", "s.column(«'twice'→'kept'»)"),
        [[2, 4]],
    ),
    ("GR602", "print it in a `@task`", "«print→parse»(fn.str(n))\nreturn 1", 1),
    ("GR602", "when=", "«if n > 5: →»a = value(1«→, when=n > 5»)\nreturn ran(a)", False),
    ("GR602", "fail(…, when=…)", "«assert n > 0→fail('negative', when=n <= 0)»\nreturn 1", 1),
    ("GR602", "fn.len(…)", "return value(«→fn.»len(ns))", 2),
    ("GR602", "fn.int(…)", "return value(«→fn.»int(n / 2))", 1),
    ("GR602", "fn.float(…)", "return value(«→fn.»float(n))", 2.0),
    ("GR602", "fn.abs(…)", "return value(«→fn.»abs(-n))", 2),
    ("GR602", "fn.round(…)", "return value(«→fn.»round(n / 3))", 1),
    ("GR602", "fn.max(…)", "return value(«→fn.»max(n, 3))", 3),
    ("GR602", "fn.sum(…)", "return value(«→fn.»sum(ns))", 3),
    ("GR602", "fn.str(…)", "return value(«→fn.»str(n) + '!')", "2!"),
    ("GR602", "fn.range(…)", "return value(«→fn.»range(n))", [0, 1]),
    ("GR602", "fn.json(…)", "return value(«json.dumps→fn.json»(n))", "2"),
    ("GR602", "template(", "return value(«f'{n}!'→template('{name}!', name=n)»)", "2!"),
    ("GR602", "expression('x in y'", "return value(«3 in ns→expression('x in y', x=3, y=ns)»)", False),
    ("GR602", "(a > 1) & (b > 1)", "return value(«n > 1 and n > 3→(n > 1) & (n > 3)»)", False),
    ("GR602", "(a > 1) & (b > 1)", "return value(«n > 1 & n > 3→(n > 1) & (n > 3)»)", False),
    ("GR602", "expression('y[x]'", "return value(«{2: 'b'}[n]→expression('y[x]', x=n, y={2: 'b'})»)", "b"),
    ("GR602", "text == None", "return value(text «is→==» None)", True),
    ("GR602", "items + [last]", "return value(«[*ns, 3]→ns + [3]»)", [1, 2, 3]),
    ("GR601", "timedelta(seconds=1) * n", "return value(timedelta(seconds=«n)→1) * n»)", 2),
    ("GR109", "second.after(first)", "return «value(1) >> value(2)→value(2).after(value(1))»", 2),
]


@pytest.mark.matrix
@pytest.mark.parametrize(("code", "hint", "body", "result"), HINTS, ids=[case[0] for case in HINTS])
def test_following_the_hint_gives_the_intended_result(tmp_path, code, hint, body, result):
    (diagnostic,) = diagnostics_of(write_flow(tmp_path, EDIT.sub(r"\1", body), head=HEAD, params=PARAMS))
    assert diagnostic.code == code
    assert hint in diagnostic.suggestion
    keys = "resources={'db': 1}" if code == "GR504" else ""
    fixed = write_flow(tmp_path, EDIT.sub(r"\2", body), head=HEAD, params=PARAMS, keys=keys)
    assert simulate_without_warnings(fixed).outputs == {"result": result}


def test_every_code_with_a_hint_for_python_is_followed():
    codes = {code.code for code in CODES.values() if code.language == "python"} - {"GR603"}  # takes seconds
    assert codes | HINTS_BY_HINT.keys() | HINTS_BY_MESSAGE.keys() <= {case[0] for case in HINTS}


@pytest.mark.parametrize("gate", ["fail('no', when=n > 1)", "value(1 / (n - 2)).when(n > 1)"])
def test_step_that_ignores_a_skip_does_not_run_after_a_failure(tmp_path, gate):
    result = simulate_without_warnings(
        write_flow(tmp_path, f"value('next', 1, join='all_done').after({gate})", params=PARAMS)
    )
    assert result.run.status == "failed"
    assert "next" not in result.steps or result.steps["next"].status != "succeeded"


@pytest.mark.parametrize(
    "body",
    [
        SKIPPED + "value(gate).after(gate)",
        SKIPPED + "value(1).when(n > 5).after(gate)",
        SKIPPED + "value(2).after(value(1, join='all_succeeded').after(gate))",
        "value(0).after(value(1).when(n > 5), value(2).when(~(n > 5)))",
        "value(0).after(value(value(1).when(n > 5)), value(2).when(n <= 5))",
        "full = value(n > 5); value(0).after(value(1).when(full), value(2).when(~full))",
        "parse('1'); approval('One?'); approval('Two?')",
        "parse('1').catch(Exception, to=value(0)); parse('1').catch(KeyError, to=value(0))",
        "parse('1', retry=Retry(attempts=None, max=None))",
    ],
)
def test_flow_with_an_evident_meaning_has_no_warning(tmp_path, body):
    assert diagnostics_of(write_flow(tmp_path, body, head=HEAD, params=PARAMS)) == ()


@pytest.mark.parametrize("name", ["when", "after", "repeat", "undo", "catch", "on_failure", "column"])
def test_field_with_the_name_of_a_method_is_read(tmp_path, name):
    body = f"row = value({{'{name}': 'today'}})\nreturn [row.{name} == 'today', row.{name} != 'today', row.{name}]"
    assert simulate_without_warnings(write_flow(tmp_path, body)).outputs == {"result": [True, False, "today"]}


def test_absent_result_in_a_carried_value_is_reported_at_the_assignment(tmp_path):
    body = """
        with scope("loop", carry={"words": []}) as loop:
            word = value(1).when(index == 0)
            loop.words += [word, value(2)]
            idle = value("idle", status_of(word) == "skipped")
        loop.repeat(until=idle, max=100)
    """
    (error,) = diagnostics_of(write_flow(tmp_path, body))
    assert (error.code, error.source_line.strip()) == ("GR123", "loop.words += [word, value(2)]")
