"""No option is ignored in silence: in each role of a task, it changes the plan, or `graft check` reports it."""

import itertools
import sys

import pytest

from graft.apps.task_checks import check_imported_tasks
from graft.async_flows.specs import StepSpec, Undo
from graft.async_flows.templates import template_of
from graft.errors import GraftError
from graft.plan import decode
from graft.use_cases.flows.flow_objects import compile_object
from graft.usercode.functions import inspect_function
from graft.usercode.signatures import signature_of
from graft_dsl import compile_text
from graft_dsl.grammar.keys import MODIFIERS
from graft_dsl.python.options import StepOptions

# A row has a cell for each role, an example of the option, and any further options that it requires. In `ROLES` the
# option is on `@task`, and in `OWN_ROLES` on the undo, the check or the hook itself.
#
# A cell is `+` for an effect on the plan, `w` for a warning and `x` for an error. The few with `.` apply elsewhere by
# definition: `max_parallel` and `tolerate` where the task is mapped, `for_each` unless `map` overrides it, and
# `arguments_may_change` in a replay.
ROLES = ["step", "item", "finally", "background", "async step", "undo", "async undo", "check", "async check", "hook"]
OWN_ROLES = ["own undo", "own check", "own hook"]
TABLE = {
    "affinity": ("+++xx+x+x+ xxx", 'affinity={"spread": "zones"}'),
    "arguments_may_change": ("+++..+w+w+ xxx", "arguments_may_change=True"),
    "artifacts": ("++++++w+w+ xxx", 'artifacts=["*.pdf"]'),
    "as": ("xxxxx+x+x+ xxx", 'as_="row"'),
    "cache": ("++++++w+w+ xxx", 'cache={"ttl": "1h", "key": ["inputs"]}'),
    "catch": ("+++xx+x+x+ xxx", 'catch=[{"on": ["*"], "to": "other"}]'),
    "check": ("++++++++w+ +xx", "check=other", 'effect="once"'),
    "check_delay": ("++++++++w+ +xx", 'check_delay="1s"', 'effect="once", check=other'),
    "concurrency": ("+++++xx+w+ xxx", 'concurrency={"limit": 2}'),
    "doc": ("++++++w+w+ +++", 'doc="text"'),
    "each_key": ("x+xxx+x+x+ xxx", 'each_key=expression("item")'),
    "effect": ("++++++++w+ +xx", 'effect="once"'),
    "ends": ("xxxxx+x+x+ xxx", 'ends="failed"'),
    "event_loop": ("++++++w+w+ xxx", 'event_loop="trio"'),
    "executor": ("+++x++w+w+ +++", 'executor="process"'),
    "executor_options": ("++++++w+w+ +++", 'executor_options={"image": "python"}'),
    "expands": ("+++xx+x+x+ xxx", "expands=True"),
    "fail_fast": ("x+xxx+x+x+ xxx", "fail_fast=False"),
    "for_each": ("+++xx+x+x+ xxx", "for_each=[7]"),
    "heartbeat": ("++++++w+w+ xxx", 'heartbeat="1s"'),
    "join": ("+++xx+x+x+ xxx", 'join="all_done"'),
    "labels": ("++++++w+w+ xxx", 'labels={"team": "shop"}'),
    "matrix": ("+x+xx+x+x+ xxx", 'matrix={"os": ["a", "b"]}'),
    "max_parallel": ("x+x..+w+w+ xxx", "max_parallel=1"),
    "needs": ("+++xx+x+x+ xxx", 'needs=["other"]'),
    "on_failure": ("+++xx+x+x+ xxx", 'on_failure="continue"'),
    "pickle": ("++++++w+w+ xxx", "pickle=True"),
    "priority": ("++++++w+w+ xxx", "priority=5"),
    "queue": ("++++++w+w+ +++", 'queue="mail"'),
    "queue_timeout": ("++++++w+w+ xxx", 'queue_timeout="1s"'),
    "repeat": ("+++xx+x+x+ xxx", 'repeat={"until": expression("run.id == \'a\'"), "max": 2}'),
    "resources": ("++++++w+w+ +++", 'resources={"cpu": 2}'),
    "retry": ("++++++++++ +++", "retry=Retry(7)"),
    "returns": ("++++++w+w+ +++", "returns=int"),
    "runs_on": ("+++x++w+w+ +++", 'runs_on={"zone": "eu"}'),
    "timeout": ("++++++++++ +++", 'timeout="7s"'),
    "tolerate": ("x+x..+w+w+ xxx", "tolerate=1"),
    "total_timeout": ("++++++w+w+ xxx", 'total_timeout="7s"'),
    "trust_check": ("++++++++w+ +xx", "trust_check=True", 'effect="once", check=other'),
    "undo": ("++x+++w+w+ xxx", "undo=other"),
    "use": ("+++xx+x+x+ +++", 'use="slow"'),
    "uses": ("++++++++++ +++", 'uses={"cluster.db": 1}'),
    "when": ("+++xx+x+x+ xxx", "when=expression(\"run.id == 'a'\")"),
    "with": ("xxxxx+x+x+ +++", 'with_={"extra": 1}'),
}

MODULE = """
from graft import App, Retry, expression, finally_, flow, task

@task
def other(): ...

@{decorator}({declared})
def subject(value=None, *, extra=0): ...

@{flow}flow({settings})
{kind} main():
    {body}
"""
BODIES = {
    "step": "other(); subject()",
    "item": 'other(); subject.map(["a", "b"])',
    "finally": "other(name='first')\n    with finally_(): other(); subject()",
    "undo": "other().undo(subject{own})",
    "check": 'other(effect="once", check=subject{own})',
    "hook": "other()",
}
baselines = {}
module_names = (f"roles_{number}" for number in itertools.count())


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Import the text of a module, as the only one of its project."""

    def load(text):
        name = next(module_names)
        base = tmp_path / name
        base.mkdir()
        (base / "roles.py").write_text(text)
        module = type(sys)("roles")
        module.__file__ = str(base / "roles.py")
        monkeypatch.setitem(sys.modules, "roles", module)
        exec(compile(text, module.__file__, "exec"), vars(module))
        return module, base

    return load


def source_of(role, options):
    adjective, _, name = role.rpartition(" ")
    if role == "background":
        head = MODULE.partition("@{flow}")[0].replace("\n@task", "\napp = App('roles')\n@task")
        return head.format(decorator="app.task", declared=options) + "main = subject.flow"
    own = f".using({options})" if adjective == "own" else ""
    body = BODIES[name].format(own=own)
    settings = 'templates={"slow": {"timeout": "9s"}}'
    if name == "hook":
        settings += f', on={{"failure": subject{own}}}'
    if adjective == "async":
        body = "await " + body.rpartition("; ")[2]
    kind = "async def" if adjective == "async" else "def"
    declared = "" if own else options
    return MODULE.format(decorator="task", declared=declared, flow="", settings=settings, kind=kind, body=body)


def check(load, role, options):
    """Return the plan of the role, or None after an error, and the warnings of `graft check`."""
    try:
        module, base = load(source_of(role, options))
        compiled = compile_object(module.main)
        if not role.startswith("async") and role != "background":
            return compiled.plan, {warning.message for warning in compiled.warnings}
        problems = [*compiled.warnings, *check_imported_tasks(base, "roles")]
        if any(problem.severity == "error" for problem in problems):
            return None, set()
        warnings = {problem.message for problem in problems}
        if role == "background":
            return compiled.plan, warnings
        spec = {
            "async step": StepSpec("step", module.subject, {}),
            "async undo": StepSpec("step", module.other, {}, undo=Undo(module.subject, {}, has_arguments=False)),
            "async check": StepSpec("step", module.other, {"effect": "once", "check": module.subject}),
        }[role]
        return decode(template_of(module.main, spec, {}, base)), warnings
    except GraftError:
        return None, set()


def cell(load, role, option, companions):
    if (role, companions) not in baselines:
        baselines[role, companions] = check(load, role, companions)
    plain, known = baselines[role, companions]
    plan, warnings = check(load, role, ", ".join(filter(None, (companions, option))))
    if plan is None:
        return "x"
    if plan != plain:
        return "+"
    return "w" if warnings - known else "."


def test_every_option_has_a_row():
    options = {key.rstrip("_") for key in StepOptions.__optional_keys__} - {"name"}  # which is not a setting
    options |= {key for key, modifier in MODIFIERS.items() if "python" in modifier.kinds}
    assert set(TABLE) == options - {"async_flow"}  # only `@flow` sets that one


@pytest.mark.parametrize("name", TABLE)
def test_an_option_has_an_effect_or_is_reported(load, name):
    expected, option, *companions = TABLE[name]
    groups = ["".join(cell(load, role, option, "".join(companions)) for role in roles) for roles in (ROLES, OWN_ROLES)]
    assert " ".join(groups) == expected


@pytest.mark.parametrize(
    ("node", "is_reported"),
    [
        ('python = "roles:subject"', True),
        ('run = "true", undo = "roles:subject"', True),
        ('python = "roles:subject", timeout = "1s"', False),
        ('python = "roles:other"', False),
    ],
)
def test_a_flow_file_reports_the_options_of_a_task_that_it_does_not_repeat(load, node, is_reported):
    module, _ = load(source_of("step", 'timeout="7s", effect="idempotent", max_parallel=2'))

    def signature(target, base):
        return signature_of(inspect_function(target, getattr(module, target.partition(":")[2])))

    warnings = compile_text(f"nodes.a = {{ {node} }}", python=signature).warnings
    expected = "a flow file does not inherit `timeout` from the task `roles:subject`"
    assert [warning.message for warning in warnings] == [expected] * is_reported
