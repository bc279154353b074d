"""The GitHub Actions importer. Each job becomes a group, and its steps a chain of nodes.

https://docs.github.com/en/actions/reference/workflows-and-actions/workflow-syntax
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import product
from math import prod
from typing import Any, Final, NotRequired, TypedDict

import msgspec
from attrs import define, evolve, field

from graft.errors import UsageError
from graft.expressions.trees import is_plain, node_text
from graft.plan.actions import service_prefix
from graft.plan.quantities import MAX_INT64, MIN_INT64
from graft_dsl.grammar.keys import keys_of
from graft_dsl.grammar.names import flow_name, sanitize_name, unique_name
from graft_dsl.importers.draft import MARK, Draft, Path, todo
from graft_dsl.importers.github_expressions import Untranslatable, VariableResolver, parse_operand, translate_expression
from graft_dsl.importers.github_operands import Operand, as_value, literal, one_of, printable, truth
from graft_dsl.importers.github_scripts import (
    changes_repository,
    clone_directories,
    expansion_problem,
    git_calls,
    is_command_position,
    is_shell_syntax,
    leaves_background_process,
    may_write_files,
)
from graft_dsl.importers.validation import replace_invalid_parts
from graft_dsl.reader.matrix import MAX_COMBINATIONS

Table = dict[str, Any]

Scalar = str | int | float | bool | None
Env = dict[str, Scalar] | str | None


_EXPRESSION = re.compile(r"\$\{\{(.*?)\}\}", re.DOTALL)
_WITHOUT_ENV = re.compile(r"\$\{\{((?:(?!\benv\.|\}\}).)*)\}\}")
"""Matches a single expression that reads no `env` variable, and so cannot refer to itself."""
_STATUS_CALL = re.compile(r"\s*(always|failure|success|cancelled)\(\)\s*")
_TYPES: Final = {"string": "string", "boolean": "bool", "number": "float", "choice": "string", "environment": "string"}
_SHELLS: Final = {
    "": ["bash", "-e", "-c"],
    "bash": ["bash", "--noprofile", "--norc", "-eo", "pipefail", "-c"],
    "sh": ["sh", "-e", "-c"],
    "python": ["python3", "-c"],
}
"""GitHub's command line for each shell on Linux."""
_NOT_NEEDED: Final = frozenset({"actions/checkout", "actions/cache"})
"""Redundant, because a flow runs in its own directory and files persist between steps."""
_CHECKOUT: Final = {
    "repository": ("${{github.repository}}",),
    "ref": ("${{github.ref}}", "${{github.sha}}"),
    "path": (".", "./"),
    "sparse-checkout": (),
    "submodules": ("false",),
    "lfs": ("false",),
    "github-server-url": (),
}
"""The options of `actions/checkout` that select files, with the values that change nothing."""
_STEP_KEYS: Final = frozenset(
    {"id", "name", "if", "run", "shell", "env", "working-directory", "continue-on-error", "timeout-minutes"}
)
_TOOL: Final = re.compile(r"actions/setup-(\w+)")
_HEALTH_COMMAND: Final = re.compile(r"""--health-cmd[= ]+("[^"]*"|'[^']*'|\S+)""")
_UNSUPPORTED_JOB_KEYS: Final = {
    "container": "steps run directly on the host, not in a container",
    "outputs": "read the producing node's result as `NODE.out`",
    "environment": 'protection rules are not imported; add a `wait = "approval"` node if needed',
}
_RUNNER_VARIABLE: Final = re.compile(r"\$\{?((?:GITHUB|RUNNER)_\w++)(?!:?[-+=])")
"""Matches GitHub-only variables used without a default."""
_INCOMPLETE: Final = f"{MARK}: this step is not fully translated. Complete it, then remove this line"
_FRESH_CLONE: Final = (
    'clone=$(mktemp -d "$GRAFT_SCRATCH/repo.XXXXXX")',
    'git clone "$(git remote get-url origin)" "$clone"',
    'cd "$clone"',
)
_CLONE_HINT: Final = (
    f"Replace the job's steps with one that starts with `{'; '.join(_FRESH_CLONE)}`, so that a retry gets a fresh "
    "clone too, and remove any `--global` from `git config`"
)
_CLONE_NOTE: Final = (
    "this job changes its repository, so it runs as one step in a fresh clone of `origin`. "
    "Confirm that it should work on the default branch, and push if it does"
)
_GLOBAL_CONFIG: Final = (
    "`git config --global` would change your own Git settings. Delete this step, and start those that use Git with "
    '`export GIT_CONFIG_GLOBAL="$GRAFT_SCRATCH/gitconfig"`'
)
_DEFAULT_RUNNER: Final = re.compile(r"ubuntu-[\w.-]+")


# Emulation of GitHub's job isolation: a failure skips only dependent jobs, and each job has its own workspace.


def keep_going(document: Table) -> None:
    """Let independent jobs finish after one has failed. A matrix still fails fast by default, as on GitHub."""
    jobs: dict[str, Table] = document["nodes"]
    ancestors = {name: _ancestors(name, jobs) for name in jobs}
    if all(other in ancestors[name] or name in ancestors[other] for name in jobs for other in jobs):
        return  # no two jobs are independent
    document["fail_fast"] = False
    for job in jobs.values():
        if "matrix" in job or "for_each" in job:
            job.setdefault("fail_fast", True)


def flag_shared_workspace(draft: Draft) -> None:
    """Flag each job whose files another job or matrix item could see."""
    jobs: dict[str, Table] = draft.document["nodes"]
    scripts = {name: [step["run"] for step in _steps(job) if "run" in step] for name, job in jobs.items()}
    has_several = sum(map(bool, scripts.values())) > 1
    for name, job in jobs.items():
        is_mapped = "matrix" in job or "for_each" in job
        if (has_several or is_mapped) and any(map(may_write_files, scripts[name])):
            draft.add_note(
                ("nodes", name),
                f"on GitHub each {'matrix item' if is_mapped else 'job'} has its own workspace; here they share the "
                "flow's directory. Set `cwd` or use distinct file names if their files could collide",
            )


def _ancestors(name: str, jobs: dict[str, Table]) -> set[str]:
    """Return the job itself and all that it needs, transitively."""
    ancestors = [name]
    for job in ancestors:
        ancestors += [need for need in jobs.get(job, {}).get("needs", ()) if need not in ancestors]
    return set(ancestors)


def _steps(node: Table) -> Iterator[Table]:
    if "nodes" not in node:
        yield node
    for inner in node.get("nodes", {}).values():
        yield from _steps(inner)


# Validation of the parts of a workflow file that the importer relies on.
#
# Expressions are allowed almost everywhere, so strings are accepted in place of most lists and mappings.


class WorkflowSchedule(TypedDict):
    cron: str
    timezone: NotRequired[str]


class Input(TypedDict, total=False):
    options: list[Scalar]
    default: Scalar
    description: str | None


class WorkflowCall(TypedDict, total=False):
    inputs: dict[str, Input | None] | None


class Events(TypedDict, total=False):
    schedule: list[WorkflowSchedule] | None
    workflow_dispatch: WorkflowCall | None
    workflow_call: WorkflowCall | None


class Matrix(TypedDict, total=False):
    include: list[dict[str, Any]] | str
    exclude: list[dict[str, Any]] | str


class Strategy(TypedDict, total=False):
    matrix: Matrix | str


class WorkflowStep(TypedDict, total=False):
    id: str
    name: Scalar
    uses: str
    run: Scalar
    env: Env


class Job(TypedDict, total=False):
    needs: list[str] | str | None
    strategy: Strategy | str | None
    steps: list[WorkflowStep] | None
    env: Env


class Workflow(TypedDict):
    jobs: dict[str, Job]
    on: NotRequired[Events | list[str] | str | None]
    env: NotRequired[Env]


def check_shape(workflow: Any) -> None:
    """Raise UsageError if the workflow is malformed or contains an integer beyond 64 bits."""
    try:
        msgspec.convert(workflow, Workflow)
    except msgspec.ValidationError as error:
        hint = "workflow files are in .github/workflows"
        raise UsageError(f"not a GitHub Actions workflow: {error}", hint=hint) from None
    stack: list[Any] = [workflow]
    while stack:
        value = stack.pop()
        if isinstance(value, (dict, list)):
            stack += value.values() if isinstance(value, dict) else value
        elif isinstance(value, int) and not MIN_INT64 <= value <= MAX_INT64:
            raise UsageError(f"the number {value} has more than 64 bits", hint="quote it to use it as a string")


# Translation


def import_workflow(workflow: Mapping[str, Any], stem: str) -> Draft:
    """Translate a workflow parsed as YAML 1.2. `stem` is the fallback name. Raises UsageError."""
    check_shape(workflow)
    return _Importer(workflow, stem).draft()


@define
class _Scope:
    """The context of an expression.

    `steps` maps the ids of earlier steps to node names, `tolerated` holds those that may fail, and `items` the matrix
    combinations, if known.
    """

    table: Path
    env: Mapping[str, Any] = field(factory=dict)
    steps: dict[str, str] = field(factory=dict)
    tolerated: set[str] = field(factory=set)
    items: list[dict[str, Any]] = field(factory=list)


class _Importer:
    def __init__(self, workflow: Mapping[str, Any], stem: str) -> None:
        self._workflow = workflow
        self._jobs: dict[str, Any] = _table(workflow.get("jobs"))
        self._names = _unique(self._jobs)
        self._needed = {need for job in self._jobs.values() for need in _needs(job)}
        self._params: dict[str, Any] = {}
        self._secrets: dict[str, Any] = {}
        self._defaults: dict[str, Any] = {}  # `[defaults.run]`
        self._events: list[str] = []  # the names of those that trigger the workflow
        self._untranslated = 0
        self._is_top_incomplete = False
        self._draft = Draft({"name": flow_name(str(workflow.get("name") or stem))})

    def draft(self) -> Draft:
        flow, document = self._workflow, self._draft.document
        self._triggers(flow.get("on"))
        concurrency = self._concurrency(flow.get("concurrency"), _Scope(("concurrency",)))
        scope = _Scope(("defaults",))
        before = self._untranslated
        run, env = self._run_defaults(flow.get("defaults"), scope), self._env(flow.get("env"), scope)
        self._is_top_incomplete = self._untranslated > before
        self._defaults = {"shell": _SHELLS[""]} | run
        nodes = {self._names[key]: self._job(key, _without_nulls(job)) for key, job in self._jobs.items()}
        if self._params:
            document["params"] = self._params
        if self._secrets:
            document["secrets"] = self._secrets
        if concurrency:
            document["concurrency"] = concurrency
        document["defaults"] = {"env": {"CI": "true"} | env, "run": self._defaults}
        document["nodes"] = nodes
        for schedule in self._draft.document.get("schedules", ()):
            event = {"github_event_name": "schedule", "github_event_schedule": schedule["cron"]}
            if params := {name: value for name, value in event.items() if name in self._params}:
                schedule["params"] = params
        keep_going(document)
        flag_shared_workspace(self._draft)
        replace_invalid_parts(self._draft)
        return self._draft

    # Top-level keys

    def _triggers(self, on: Any) -> None:
        events: dict[str, Any] = _table(on) or dict.fromkeys([on] if isinstance(on, str) else on or ())
        self._events = list(events)
        schedules = [
            {"cron": schedule["cron"], "tz": schedule.get("timezone", "UTC")}
            for schedule in events.pop("schedule", ()) or ()
        ]
        for number, schedule in enumerate(schedules[1:], 2):
            schedule["name"] = f"schedule{number}"
        if schedules:
            self._draft.document["schedules"] = schedules
        for event in ("workflow_dispatch", "workflow_call"):
            for name, spec in _table(_table(events.pop(event, None)).get("inputs")).items():
                self._params[sanitize_name(name, "param")] = _param(_without_nulls(spec))
        if events:
            self._draft.add_note(
                (), f"triggers are not imported ({', '.join(events)}); start the flow with `graft run`"
            )

    def _concurrency(self, value: Any, scope: _Scope) -> dict[str, Any]:
        if value is None:
            return {}
        spec = _without_nulls(value) or {"group": value}
        concurrency: dict[str, Any] = {"key": self._text(str(spec.get("group", "")), scope) or "all", "limit": 1}
        return concurrency | (
            {"when_full": "cancel_running"} if self._read_flag(spec, "cancel-in-progress", scope.table) else {}
        )

    def _read_flag(self, spec: Mapping[str, Any], key: str, table: Path) -> bool:
        """Read a boolean option. An expression is flagged for review and treated as false."""
        value = spec.get(key, False)
        if not isinstance(value, bool):
            self._draft.add_note(table, f"`{key}: {value}` must be a constant")
        return value is True

    def _run_defaults(self, defaults: Any, scope: _Scope) -> dict[str, Any]:
        run = _without_nulls(_table(defaults).get("run"))
        keys: dict[str, Any] = {}
        if (shell := _SHELLS.get(str(run.get("shell", "")))) and "shell" in run:
            keys["shell"] = shell
        elif "shell" in run:
            self._flag_incomplete(scope, f"unsupported shell: {run['shell']}")
        return keys | self._cwd(run, scope)

    def _cwd(self, spec: dict[str, Any], scope: _Scope) -> dict[str, Any]:
        key = "working-directory"
        return {"cwd": self._text(str(spec[key]), scope) or "."} if key in spec else {}

    # Jobs

    def _job(self, key: str, job: dict[str, Any]) -> dict[str, Any]:
        """Translate a job to a group of its steps, or to a single node if its only step can take the job's keys."""
        table: Path = ("nodes", self._names[key])
        strategy = _without_nulls(job.get("strategy"))
        is_tolerated = self._read_flag(job, "continue-on-error", table)
        inside = (*table, "nodes", "steps") if is_tolerated else table
        scope = _Scope(inside, _table(job.get("env")))
        node: dict[str, Any] = {}
        if needs := _needs(job):
            node["needs"] = [self._names.get(need, need) for need in needs]
            if len(needs) > 1 and any("if" in _table(other) for other in self._jobs.values()):
                node["join"] = "all_succeeded"  # GitHub skips a job if any dependency was skipped
        self._when(job.get("if"), node, _Scope(table))
        if isinstance(job.get("strategy"), str):
            self._draft.add_note(table, f"`strategy: {job['strategy']}` must be a constant")
        scope.items = self._matrix(strategy, node, table)
        self._limits(job, node, evolve(scope, table=table))
        if concurrency := self._concurrency(job.get("concurrency"), scope):
            node["concurrency"] = concurrency
        for name, reason in _UNSUPPORTED_JOB_KEYS.items():
            if name in job:
                self._draft.add_note(table, f"`{name}`: {reason}")
        machine = job.get("runs-on")
        if machine is not None and not (isinstance(machine, str) and _DEFAULT_RUNNER.fullmatch(machine)):
            self._draft.add_note(
                table, f"`runs-on: {machine}`: steps run locally; on a cluster, select workers with `runs_on`"
            )
        if "uses" in job:
            steps = {"workflow": todo(f"{job['uses']}: replace this with the workflow's steps or a `flow` node")}
            self._draft.add_note(table, f"import the reusable workflow {job['uses']} separately")
        else:
            steps = self._steps(job, scope) or {"nothing": {"value": ""}}
        if is_tolerated:  # GitHub reports the job as successful, so wrap it in a group that succeeds
            return node | {"nodes": {"steps": {"on_failure": "continue", "nodes": steps}}}
        if len(steps) == 1 and not node.keys() & {"concurrency", "timeout"}:
            name, only = next(iter(steps.items()))
            # Dependents must see the job succeed even if its step was skipped or allowed to fail.
            clashing = {*node, *({"when", "on_failure"} if key in self._needed or "matrix" in strategy else ())}
            if not only.keys() & clashing and ("fail" not in only or node.keys() <= set(keys_of("fail"))):
                # Move the notes of a job's only step to the job's node.
                notes = self._draft.notes
                self._draft.notes = [(table if at == (*table, "nodes", name) else at, text) for at, text in notes]
                return node | only
        return node | {"nodes": steps}

    def _matrix(self, strategy: dict[str, Any], node: dict[str, Any], table: Path) -> list[dict[str, Any]]:
        """Add the matrix to the node and return its combinations, if they are known."""
        matrix = _normalize_matrix(strategy.get("matrix"))
        if matrix is None:
            return []
        if "fail-fast" in strategy and not self._read_flag(strategy, "fail-fast", table):
            node["fail_fast"] = False
        if (
            not isinstance(matrix, dict)
            or "${{" in str(matrix)
            or not all(isinstance(axis, list) for axis in matrix.values())
        ):
            node["matrix"] = {"value": [""]}
            self._draft.add_note(table, f"rewrite the dynamic matrix as a `for_each`: {matrix}")
            return []
        lists = _as_data(matrix)
        exclude, include = lists.pop("exclude", []), lists.pop("include", [])
        is_too_large = prod(map(len, lists.values())) > MAX_COMBINATIONS  # GitHub rejects it too
        items = [] if is_too_large else _combinations(lists, exclude, include)
        is_nested = any(isinstance(value, dict) for entry in exclude for value in entry.values())
        if is_too_large or (not is_nested and items == [*_combinations(lists, exclude, []), *include] and lists):
            node["matrix"] = lists | ({"exclude": exclude} if exclude else {}) | ({"add": include} if include else {})
        else:
            node["for_each"] = items
        if isinstance(max_parallel := strategy.get("max-parallel"), int):
            node["max_parallel"] = max_parallel
        elif number := self._number(strategy, "max-parallel", _Scope(table)):
            node["max_parallel"] = f"${{ int({number}) }}"
        return items

    def _limits(self, source: dict[str, Any], node: dict[str, Any], scope: _Scope) -> None:
        minutes = source.get("timeout-minutes")
        if isinstance(minutes, (int, float)):
            node["timeout"] = f"{minutes}m"
        elif number := self._number(source, "timeout-minutes", scope):
            node["timeout"] = f"${{ float({number}) * 60 }}"

    def _number(self, source: dict[str, Any], key: str, scope: _Scope) -> str | None:
        """Translate the expression of a numeric key. Return None if it is absent, or noted as untranslatable."""
        if source.get(key) is None:
            return None
        reason = "anything but a number or one expression"
        if (whole := _EXPRESSION.fullmatch(str(source[key]).strip())) is not None:
            try:
                return parse_operand(whole[1], lambda name: self._variable(name, scope)).text
            except Untranslatable as error:
                reason = str(error)
        self._draft.add_note(scope.table, f"`{key}: {source[key]}`: cannot translate {reason}")
        return None

    # Steps

    def _steps(self, job: dict[str, Any], scope: _Scope) -> dict[str, dict[str, Any]]:
        nodes: dict[str, dict[str, Any]] = {}
        before_job = self._untranslated
        run = self._run_defaults(job.get("defaults"), scope)
        env = self._env(job.get("env"), evolve(scope, env={}))
        self._flag_services(job.get("services"), scope)
        is_incomplete = self._is_top_incomplete or self._untranslated > before_job
        if problem := _git_problem(job):
            # The node comes first and is unconditional, so that nothing of the job touches the user's own clone.
            self._draft.add_note((*scope.table, "nodes", "checkout"), problem)
            nodes["checkout"] = todo(problem)
        for number, step in enumerate(map(_without_nulls, job.get("steps", ())), 1):
            action = _action(step)
            if (tool := _TOOL.fullmatch(action)) is not None:
                self._draft.add_note(scope.table, f"{tool[1]} must be installed on the worker")
            if tool is not None or (action in _NOT_NEEDED and not _checkout_options(step)):
                continue
            name = unique_name(_name_of(step), nodes)
            node: dict[str, Any] = {}
            if nodes:
                before, other = next(reversed(nodes.items()))
                # A skipped or tolerated step must not block later steps.
                node = {"needs": [before]} | ({"join": "all_done"} if other.keys() & {"when", "on_failure"} else {})
            inner = evolve(scope, table=(*scope.table, "nodes", name))
            before_step = self._untranslated
            nodes[name] = node | self._step(step, inner, run, env)
            if number < len(job["steps"]):
                self._check_background(nodes[name], inner)
            if "run" in nodes[name] and (is_incomplete or self._untranslated > before_step):
                nodes[name]["run"] = self._guard_script(nodes[name])
            if "id" in step:
                scope.steps[step["id"]] = name
                if "on_failure" in nodes[name]:
                    scope.tolerated.add(step["id"])
        return self._in_fresh_clone(nodes, scope) if problem else nodes

    def _in_fresh_clone(self, nodes: dict[str, Table], scope: _Scope) -> dict[str, Table]:
        """Join the scripts behind the `checkout` todo into one step, if they differ in nothing else.

        A retry repeats only the step that failed, whereas GitHub repeats the job from a new checkout.
        """
        steps = list(nodes.values())[1:]
        settings = [{key: step[key] for key in step.keys() - {"needs", "doc", "run"}} for step in steps]
        is_plain = settings[0].keys() <= {"env", "shell"} and not self._is_python(steps[0])
        if not is_plain or "cwd" in self._defaults or any(other != settings[0] for other in settings):
            return nodes
        if any("--global" in step["run"] for step in steps):
            return nodes
        inner = (*scope.table, "nodes")
        notes = (note for note in self._draft.notes if note[0] != (*inner, "checkout"))
        self._draft.notes = [((*inner, "steps") if at[: len(inner)] == inner else at, text) for at, text in notes]
        self._draft.add_note((*inner, "steps"), _CLONE_NOTE)
        # In a subshell, `exit`, `cd` and variables end with their step, as on GitHub.
        scripts = (f"(\n{step['run'].rstrip()}\n)" for step in steps)
        return {"steps": {"run": "\n".join((*_FRESH_CLONE, *scripts)) + "\n", **dict(sorted(settings[0].items()))}}

    def _flag_services(self, services: Any, scope: _Scope) -> None:
        """Flag a job's containers. Without them, its commands could reach a real server on the same port."""
        if not services:
            return
        self._flag_incomplete(
            scope, "`services`: a service is a command and lives for one step here, so merge the steps that share one"
        )
        for key, container in _table(services).items():
            name = sanitize_name(str(key))
            prefix = service_prefix(name)
            spec = _table(container) or {"image": container}
            health = _HEALTH_COMMAND.search(_plain(spec.get("options")))
            probe = f" (it was {health[1]})" if health else ""
            self._draft.add_note(
                scope.table,
                f"replace the container {_plain(spec.get('image')) or key} with `services.{name}` on that step: `run` "
                f"starts the server on ${prefix}_PORT with its data in ${prefix}_DIR, and `ready` probes it{probe}",
            )

    def _check_background(self, node: dict[str, Any], scope: _Scope) -> None:
        if not self._is_python(node) and leaves_background_process(node.get("run", "")):
            reason = "a background process ends with its step here, not with the job"
            self._flag_incomplete(scope, f"{reason}: declare it in the `services` of the step that uses it")

    def _step(
        self, step: dict[str, Any], outer: _Scope, run: dict[str, Any], job_env: dict[str, Any]
    ) -> dict[str, Any]:
        scope = evolve(outer, env={**outer.env, **_table(step.get("env"))})
        node: dict[str, Any] = {"doc": _plain(step["name"])} if "name" in step else {}
        if options := _checkout_options(step):  # unconditional, so that no later step runs on the wrong files
            condition = f" (if: {step['if']})" if "if" in step else ""
            self._draft.add_note(
                scope.table, f"the checkout with `{options}`{condition} must be rewritten as a command"
            )
            return node | todo(f"the checkout with `{options}` is not translated")
        self._when(step.get("if"), node, scope)
        if self._read_flag(step, "continue-on-error", scope.table):
            node["on_failure"] = "continue"
        if "run" not in step:
            self._draft.add_note(scope.table, f"{step.get('uses', 'this empty step')} must be rewritten as a command")
            return node | todo(f"{step.get('uses', 'a step without a command')} is not translated")
        self._limits(step, node, scope)
        for key in (key for key in step if key not in _STEP_KEYS):
            self._flag_incomplete(scope, f"`{key}` is not translated")
        env = job_env | self._env(step.get("env"), outer)
        shell = str(step.get("shell", ""))
        node["run"] = self._command(_plain(step["run"]), env, scope)
        if shell and shell not in _SHELLS:
            self._flag_incomplete(scope, f"unsupported shell: {shell}")
        elif shell:
            node["shell"] = _SHELLS[shell]
        node |= {key: value for key, value in run.items() if key not in node} | self._cwd(step, scope)
        if self._is_python(node) and node["run"] != step["run"]:
            self._flag_incomplete(scope, "`${…}` is shell syntax; use `os.environ` in Python")
        return node | ({"env": env} if env else {})

    def _is_python(self, node: dict[str, Any]) -> bool:
        return bool((node.get("shell") or self._defaults["shell"]) == _SHELLS["python"])

    def _guard_script(self, node: dict[str, Any]) -> str:
        """Prefix an incomplete script with a failing line, so that it cannot run with missing values."""
        stop = f"raise SystemExit('{_INCOMPLETE}')" if self._is_python(node) else f"echo '{_INCOMPLETE}' >&2; exit 1"
        return f"{stop}\n{node['run']}"

    def _command(self, text: str, env: dict[str, Any], scope: _Scope) -> str:
        """Replace the expressions in a script with environment variables, which are added to `env`."""
        defined = {*env, *_table(self._workflow.get("env"))}
        if "GITHUB_OUTPUT" in text or "GITHUB_ENV" in text:
            self._flag_incomplete(scope, "$GITHUB_OUTPUT is not available; print the value and read it as `NODE.out`")
        for name in _RUNNER_VARIABLE.findall(text):
            if name not in (*defined, "GITHUB_ACTIONS", "GITHUB_OUTPUT", "GITHUB_ENV") and f"{name}=" not in text:
                self._flag_incomplete(scope, f"only GitHub sets ${name}: define it in `env`")
        taken = defined | set(re.findall(r"\w+", text))

        def variable(match: re.Match[str]) -> str:
            own = re.fullmatch(r"\s*env\.(\w+)\s*", match[1])
            if own is not None and (own[1] not in defined or re.search(rf"\b{own[1]}=", text)):
                own = None  # that variable would have a different value
            if own is None:
                value = self._text(match[0], scope)
                known = (key for key, existing in env.items() if existing == value and f"{key}=" not in text)
                name = next(known, None) or _variable(match[1], {*taken, *env})
                env[name] = value
            self._check_substitution(match[1].strip(), _EXPRESSION.sub("x", text[: match.start()]), scope)
            return f"${{{own[1] if own else name}}}"

        return _EXPRESSION.sub(variable, text)

    def _check_substitution(self, expression: str, before: str, scope: _Scope) -> None:
        """Flag a value that the shell may treat differently in a variable than in the text of the script."""
        if problem := expansion_problem(before):
            self._flag_incomplete(scope, problem)
            return
        try:
            operand = as_value(parse_operand(expression, lambda name: self._variable(name, scope)))
        except Untranslatable:
            operand = Operand(expression)
        is_open = not operand.values and operand.kind != "number"
        params = (self._params.get(name, {}) for name in re.findall(r"params\.(\w+)", operand.text))
        samples = operand.values or [param.get("default") for param in params]
        reason = f"GitHub runs shell syntax in `{expression}`; here its value is plain text in a variable"
        if any(is_shell_syntax(_plain(value), before) for value in samples) or (
            is_open and is_command_position(before)
        ):
            self._flag_incomplete(scope, f"{reason}. Write the command out, or use `eval`")
        elif is_open and not re.fullmatch(r"secrets\.\w+", expression):
            self._draft.add_note(scope.table, f"{reason}. Confirm that it never contains shell syntax")

    def _flag_incomplete(self, scope: _Scope, reason: str) -> None:
        """Add a note, and mark the current command as unsafe to run."""
        self._draft.add_note(scope.table, reason)
        self._untranslated += 1

    # Values

    def _env(self, env: Any, scope: _Scope) -> dict[str, Any]:
        if isinstance(env, str):
            self._flag_incomplete(scope, f"`env: {env}` must be a literal mapping")
        return {str(key): self._text(_plain(value), scope) for key, value in _table(env).items()}

    def _text(self, text: str, scope: _Scope) -> str:
        """Convert a string to a template, dropping and flagging untranslatable expressions."""

        parts = _EXPRESSION.split(text)  # alternating literals and expressions
        parts[::2] = [part.replace("${", "$${") for part in parts[::2]]
        parts[1::2] = [self._template(part, scope) for part in parts[1::2]]
        return "".join(parts)

    def _template(self, expression: str, scope: _Scope) -> str:
        translation = self._translated(translate_expression, expression, scope)
        self._untranslated += translation is None
        return "" if translation is None else f"${{ {translation} }}"

    def _when(self, condition: Any, node: dict[str, Any], scope: _Scope) -> None:
        if condition is None:
            return
        text = _plain(condition).strip()
        if (whole := _EXPRESSION.fullmatch(text)) is not None:
            text = whole[1]
        if _STATUS_CALL.fullmatch(text):
            if text.strip() != "success()":
                hint = "move this to `finally`, which always runs and can test `run.status`"
                self._draft.add_note(scope.table, f"`if: {text.strip()}`: {hint}")
                node["when"] = False
            return
        operand = self._translated(parse_operand, re.sub(r"^\s*success\(\)\s*&&|&&\s*success\(\)\s*$", "", text), scope)
        if operand is None:
            node["when"] = False
        else:
            test = truth(operand)
            node["when"] = test if " " in test or test.startswith("bool(") else f"bool({test})"

    def _translated[T](self, translate: Callable[[str, VariableResolver], T], text: str, scope: _Scope) -> T | None:
        try:
            return translate(text, lambda name: self._variable(name, scope))
        except Untranslatable as error:
            self._draft.add_note(scope.table, f"`{' '.join(text.split())}`: cannot translate {error}")
            return None

    def _input(self, name: str) -> Operand:
        param, text = self._params[name], f"params.{name}"
        if param["type"] == "bool":
            return one_of(text, (True, False))
        return Operand(text, "string" if param["type"] == "string" else "number", tuple(param.get("values", ())))

    def _github_param(self, name: str) -> Operand:
        """Translate `github.…` to a param, which is required unless its value in a manual run is known."""
        param = sanitize_name(name.replace(".", "_"), "param")
        default = self._manual_value(name)
        known = {} if default is None else {"default": default}
        self._params[param] = {"type": "string", **known, "doc": f"`{name}` on GitHub"}
        kind = "a required param" if default is None else f'a param that defaults to "{default}"'
        self._draft.add_note(("params", param), f"GitHub sets `{name}`; here it is {kind}")
        return Operand(f"params.{param}", "string")

    def _manual_value(self, name: str) -> str | None:
        """Return the value of a variable in a run that no schedule has started, or None if only the user knows it."""
        events = [event for event in self._events if event != "schedule"]
        match name:
            case "github.workspace":
                return "."
            case "github.event_name" if "workflow_dispatch" in events:
                return "workflow_dispatch"
            case "github.event_name" if len(events) == 1:
                return events[0]
            case "github.event.schedule" if events:
                return ""  # as on GitHub
            case "github.head_ref" | "github.base_ref" if self._events and "pull_request" not in " ".join(events):
                return ""  # GitHub sets them only for a pull request.
        return None

    def _variable(self, name: str, scope: _Scope) -> Operand:
        context, _, rest = name.partition(".")
        if "*" in rest:
            raise Untranslatable(f"`{name}`")
        env = {**_table(self._workflow.get("env")), **scope.env}
        match context:
            case "inputs" if sanitize_name(rest, "param") in self._params:
                return self._input(sanitize_name(rest, "param"))
            case "github" if rest.startswith("event.inputs."):
                operand = self._variable(f"inputs.{rest.removeprefix('event.inputs.')}", scope)
                values = tuple(map(_plain, operand.values))  # event inputs are always strings
                return operand if operand.kind == "string" else Operand(f"str({printable(operand)})", "string", values)
            case "github" if rest == "run_id":
                return Operand("run.id", "string")
            case "github" if rest == "token":
                return self._variable("secrets.GITHUB_TOKEN", scope)
            case "github" if rest == "workflow" and "name" in self._workflow:
                return literal(_plain(self._workflow["name"]))
            case "github" if rest:
                return self._github_param(name)
            case "secrets" if rest:
                self._secrets.setdefault(rest, {"env": rest})
                return Operand(f"secrets.{rest}", "string")
            case "matrix" if rest:
                return _matrix_value(rest, scope.items)
            case "env" if rest in env and "${{" not in _plain(env[rest]):
                return literal(_plain(env[rest]))
            case "env" if rest in env and (whole := _WITHOUT_ENV.fullmatch(_plain(env[rest]))):
                operand = as_value(parse_operand(whole[1], lambda name: self._variable(name, scope)))
                return Operand(f"str({printable(operand)})", "string")
            case "needs" if rest.endswith(".result") and rest.removesuffix(".result") in self._names:
                return Operand(f"{node_text(self._names[rest.removesuffix('.result')])}.status", "status")
            case "steps":
                step, _, attribute = rest.partition(".")
                if step in scope.steps and attribute in ("outcome", *(["conclusion"] * (step not in scope.tolerated))):
                    return Operand(f"{node_text(scope.steps[step])}.status", "status")
        raise Untranslatable(f"`{name}`")


def _git_problem(job: dict[str, Any]) -> str:
    """Return how a job would change the repository of the flow's directory or the user's Git settings, or ""."""
    steps = [_without_nulls(step) for step in job.get("steps", ())]
    calls = [call for step in steps for call in git_calls(_plain(step.get("run")))]
    has_checkout = any(_action(step) == "actions/checkout" for step in steps)
    changes = [call for call in calls if changes_repository(call.command, call.arguments)]
    if has_checkout or not any(call.command == "clone" for call in calls):  # Otherwise it works in a clone of its own.
        clones = clone_directories(calls)
        for call in changes:
            if "--global" not in call.arguments and call.directory not in clones:
                return (
                    f"on GitHub, `git {call.command}` changes a fresh clone; here it would change yours. {_CLONE_HINT}"
                )
    return _GLOBAL_CONFIG if any("--global" in call.arguments for call in changes) else ""


def _checkout_options(step: dict[str, Any]) -> str:
    """Format the checkout options that would select files other than the flow's directory."""
    if _action(step) != "actions/checkout":
        return ""
    spec = {str(name).lower(): _plain(value) for name, value in _table(step.get("with")).items()}
    changed = (name for name, usual in _CHECKOUT.items() if spec.get(name, "").replace(" ", "") not in ("", *usual))
    return ", ".join(f"{name}: {spec[name]}" for name in changed)


def _action(step: dict[str, Any]) -> str:
    return str(step.get("uses", "")).partition("@")[0].lower()


def _matrix_value(name: str, items: list[dict[str, Any]]) -> Operand:
    """Translate `matrix.NAME`. A field that only some items have is empty in the others."""
    key, *fields = name.split(".")
    text = "item"
    values: list[Any] = items
    for part in (_value_name(key), *fields):
        text += f".{part}" if is_plain(part) else f"[{part!r}]"
        values = [value[part] for value in values if part in _table(value)]
    if not values:
        raise Untranslatable(f"`matrix.{name}`")
    return one_of(text, values) if len(values) == len(items) else one_of(f"default({text}, '')", [*values, ""])


def _as_data(value: Any) -> Any:
    """Return a matrix value as a flow file holds it: never a template, and with 3.0 as 3, as GitHub prints it."""
    if isinstance(value, dict):
        return {key: _as_data(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_as_data(item) for item in value]
    if isinstance(value, float) and value.is_integer():
        return int(value)
    return value.replace("${", "$${") if isinstance(value, str) else value


def _normalize_matrix(matrix: Any) -> Any:
    """Convert matrix keys to identifiers, e.g. `python-version` to `python_version`."""
    if not isinstance(matrix, dict):
        return matrix
    return {
        _value_name(name): [_normalize_matrix(entry) for entry in value]
        if name in ("include", "exclude") and isinstance(value, list)
        else value
        for name, value in matrix.items()
    }


def _value_name(name: str) -> str:
    return sanitize_name(name, "item")


def _combinations(lists: dict[str, Any], exclude: list[Any], include: list[Any]) -> list[dict[str, Any]]:
    """Expand a matrix using GitHub's `include` rules. Missing values are empty strings."""
    crossed = [dict(zip(lists, row, strict=True)) for row in product(*lists.values())] if lists else []
    crossed = [row for row in crossed if not any(_is_subset(excluded, row) for excluded in exclude)]
    rows, added = [dict(row) for row in crossed], list[dict[str, Any]]()
    for extra in include:
        matching = [
            row for row, first in zip(rows, crossed, strict=True) if all(first.get(k, v) == v for k, v in extra.items())
        ]
        for row in matching:
            row.update(extra)
        if not matching:
            added.append(extra)
    keys = dict.fromkeys(key for row in (*rows, *added) for key in row)
    return [{key: row.get(key, "") for key in keys} for row in (*rows, *added)]


def _is_subset(part: Any, whole: Any) -> bool:
    if isinstance(part, dict) and isinstance(whole, dict):
        return all(key in whole and _is_subset(value, whole[key]) for key, value in part.items())
    return bool(part == whole)


def _table(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _needs(job: Any) -> list[str]:
    needs = _table(job).get("needs") or []
    return [needs] if isinstance(needs, str) else needs


def _without_nulls(value: Any) -> dict[str, Any]:
    return {key: entry for key, entry in _table(value).items() if entry is not None}


def _plain(value: Any) -> str:
    return str(value).lower() if isinstance(value, bool) else "" if value is None else str(value)


def _param(spec: dict[str, Any]) -> dict[str, Any]:
    param: dict[str, Any] = {"type": _TYPES.get(str(spec.get("type", "string")), "string")}
    is_text = param["type"] == "string"
    if options := list(map(_plain, spec.get("options", ()))):
        param["values"] = options
    if "default" in spec:
        param["default"] = _plain(spec["default"]) if is_text else spec["default"]
    elif not spec.get("required"):
        param["default"] = {"bool": False, "float": 0}.get(param["type"], "")
    if param.get("default") == "" and options:
        param["default"] = options[0]
    return param | ({"doc": spec["description"]} if "description" in spec else {})


def _name_of(step: Mapping[str, Any]) -> str:
    words = str(step.get("id") or step.get("name") or step.get("uses") or step.get("run") or "step").lower()
    return sanitize_name("-".join(re.findall(r"[a-z0-9]+", words)[:4]) or "step")


def _unique(names: Iterable[str]) -> dict[str, str]:
    """Map each name to a unique, valid node name."""
    node_names: dict[str, str] = {}
    for name in names:
        node_names[name] = unique_name(sanitize_name(name), node_names.values())
    return node_names


def _variable(expression: str, taken: set[str]) -> str:
    """Derive an environment variable name. It has at least two words, so it cannot be `PATH`."""
    words = re.findall(r"[A-Z0-9]+", expression.upper())[:4]
    is_name = len(words) > 1 and not words[0][0].isdigit()
    return unique_name("_".join(words if is_name else ["VALUE", *words]), taken, "_")
