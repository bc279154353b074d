"""The generator of the manual's reference sections: `python docs/generate.py [--check]`.

A page marks a generated section with a pair of comments::

    <!-- generated: step-states -->
    …
    <!-- end -->

The content comes from the tables, signatures and docstrings in the source. It is committed so that the pages are
readable in the repository, and a test checks that it is up to date.
"""

from __future__ import annotations

import ast
import difflib
import inspect
import pkgutil
import re
import sys
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from copy import copy
from functools import partial
from importlib import import_module
from itertools import groupby
from pathlib import Path
from textwrap import dedent
from typing import Any

import click

import graft
from graft import errors
from graft.api import exit_codes as exits
from graft.apps import lifecycle as attempt_lifecycle
from graft.cli import app, overview
from graft.cli.options.help_sections import LOCATION_FLAGS
from graft.config.aliases import ALIASES
from graft.config.conversion import iter_settings, type_name
from graft.config.executors import ExecutorSettings
from graft.config.loader import LEAVES
from graft.config.rendering import format_value
from graft.config.units import format_size
from graft.engine import lifecycle
from graft.engine.driver.host import MAX_WAITING_BYTES
from graft.engine.scopes import FINALLY_MS
from graft.expressions.budget import DEFAULT_BUDGET, MAX_VALUE_DEPTH
from graft.expressions.functions import FUNCTIONS
from graft.interfaces import Counter, Gauge, Histogram, Metric
from graft.member.discovery.kinds import KINDS as DISCOVERY_KINDS
from graft.member.embedded.engine import SLOTS
from graft.observability.instruments import Reading
from graft.plan import spilled
from graft.plan.error_types import FAMILIES, GROUP, PLAIN
from graft.plan.joins import READY, RULES, Rule
from graft.plan.nesting import MAX_JSON_DEPTH
from graft.plan.sim_settings import FAULT_CLASSES, FAULTS, MEASURES, MODELS
from graft.sim.flow.invariants import RULES as SIM_RULES
from graft.statuses import PAUSES, REJECTION_REASONS, STATUSES
from graft.storage.space import DISK_THRESHOLDS, QUOTA_THRESHOLDS
from graft.transport.methods import METHODS, STANDARD_METHODS, allowed_roles
from graft.use_cases.explanations.time_spent import ACTIVITIES
from graft.web.routing import PUBLIC, all_routes
from graft.worker.failures import DETAIL_CHARS
from graft.worker.files.access import MAX_DOWNLOAD_BYTES
from graft.worker.heartbeat import MAX_VALUE_BYTES
from graft.worker.hosts.environment import ALLOWED as INHERITED_VARIABLES
from graft.worker.kinds.commands import TAIL_LINES
from graft.worker.logs import store
from graft.worker.settings import WorkerSettings
from graft_dsl import CODES
from graft_dsl.grammar import keys
from graft_dsl.grammar.modifiers import LAYERS
from graft_dsl.grammar.schema import SCHEMA_FILE, schema_text
from graft_dsl.grammar.shapes import Duration, Fields, KeySpec, ListOf, Shape, TableOf, TypeText, describe_shape
from graft_dsl.kinds import KINDS

DOCS = Path(__file__).resolve().parent
INDEXED = ("decisions", "reference")
PART = re.compile(r"(?P<head><!-- generated: (?P<name>[a-z-]+) -->\n).*?(?P<tail><!-- end -->)", re.DOTALL)
ROLE_DESCRIPTIONS = {
    "member": "a cluster member",
    "operator": "manages members, API tokens, snapshots and backups, and has all author permissions",
    "author": "starts, stops, repairs and inspects runs",
    "viewer": "has read-only access",
}


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Render a Markdown table, escaping `|` in cells."""
    lines = [[title[:1].upper() + title[1:] for title in head], ["---"] * len(head), *rows]
    return "\n".join("| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |" for line in lines)


def pages(directory: str) -> str:
    """List a directory's pages, following the order and captions of the toctrees in its index."""
    lines: list[str] = []
    index = (DOCS / directory / "index.md").read_text(encoding="utf-8")
    for tree in re.findall(r"^```{toctree}\n(.*?)^```$", index, re.MULTILINE | re.DOTALL):
        if caption := re.search(r"^:caption: (.+)$", tree, re.MULTILINE):
            lines += ["", f"## {caption[1]}", ""]
        for pattern in re.findall(r"^[^:\n].*$", tree, re.MULTILINE):
            for page in sorted((DOCS / directory).glob(f"{pattern}.md")):
                title = page.read_text(encoding="utf-8").partition("\n")[0].removeprefix("# ")
                lines.append(f"- [{title}]({page.name})")
    return "\n".join(lines).strip("\n")


def transitions(states: dict[str, dict[str, str]]) -> str:
    rows = [
        (f"`{state}`", ", ".join(f"{name} → `{to}`" for name, to in out.items()) or "none (final)")
        for state, out in states.items()
    ]
    return table(("state", "transitions"), rows)


def step_statuses() -> str:
    return table(("status", "meaning"), [(f"`{name}`", facts.meaning) for name, facts in STATUSES.items()])


def pause_reasons() -> str:
    return table(("reason", "meaning"), [(f"`{name}`", text) for name, text in PAUSES.items()])


def cluster_rules() -> str:
    """List the Raft invariants from the docstrings of the modules that check them."""
    raft = DOCS.parent / "tests/simulators/raft"
    sources = [(raft / name).read_text() for name in ("checks/invariants.py", "oracles/__init__.py")]
    text = "\n".join(ast.get_docstring(ast.parse(source)) or "" for source in sources)
    matches = re.findall(r"^(?:\* )?(S\d+)(?: +`\w+`)?: (.*(?:\n {2,}.*)*)", text, re.MULTILINE)
    rules = ((name, " ".join(rule.split()).removesuffix(".")) for name, rule in matches)
    return "\n".join(f"- **{name}.** {rule[0].upper()}{rule[1:]}." for name, rule in rules)


def rejection_reasons() -> str:
    rows = [
        (f"`{name}`", reason.meaning, "yes" if reason.is_transient else "")
        for name, reason in REJECTION_REASONS.items()
    ]
    return table(("reason", "meaning", "retryable"), rows)


def join_rules() -> str:
    """Evaluate every join rule for each combination of two dependency outcomes."""
    ends = ("succeeded", "failed", "skipped")
    pairs = [(a, b) for i, a in enumerate(ends) for b in ends[i:]]

    def describe(rule: Rule, pair: tuple[str, str]) -> str:
        counts = [pair.count(end) for end in ends]
        decision = rule.decide(2, *counts)
        return "runs" if decision == READY else "skipped"

    rows = [(f"`{name}`", rule.doc, *(describe(rule, pair) for pair in pairs)) for name, rule in RULES.items()]
    return table(("join", "the node runs when", *(f"{a}, {b}" for a, b in pairs)), rows)


def functions() -> str:
    rows = [(f"`{function.signature}`", function.doc) for function in FUNCTIONS.values()]
    return table(("function", "returns"), rows)


def budgets() -> str:
    rows = [
        ("operations per evaluation", f"{DEFAULT_BUDGET.max_operations:,}"),
        ("bytes allocated per evaluation", f"{DEFAULT_BUDGET.max_bytes:,}"),
        ("nesting depth of a value", f"{MAX_VALUE_DEPTH:,}"),
    ]
    return table(("limit", "value"), rows)


def code(text: str) -> str:
    """Format `text`, which may contain backticks, as inline code."""
    return f"`` {text} ``" if "`" in text else f"`{text}`"


def code_list(names: Iterable[str]) -> str:
    return ", ".join(map(code, names))


# Shapes that the page describes once, in place of what a diagnostic says about them.
LINKED_SHAPES = {
    describe_shape(Duration()): "a [duration](#types)",
    describe_shape(TypeText()): "a [type](#types), or a table of fields",
    describe_shape(keys.SIM.keys["faults"].shape): "a list of [faults or their classes](#faults)",
}


def describe_type(shape: Shape, example: str = "") -> str:
    """Describe a shape for a table, leaving out a sample value that the row's `example` already shows."""
    text = describe_shape(shape)
    for description, link in LINKED_SHAPES.items():
        text = text.replace(description, link)
    kind, _, sample = text.partition(" such as ")
    return kind.removesuffix(",") if sample and sample in example else text


def fields(keys: dict[str, KeySpec]) -> str:
    """Tabulate keys. A type that more than two keys all share is stated once, below the table."""
    rows = [
        (f"`{name}`" + (" (required)" if field.required else ""), field.doc, describe_type(field.shape))
        for name, field in keys.items()
    ]
    types = {row[2] for row in rows}
    if len(rows) > 2 and len(types) == 1:
        return f"{table(('key', 'description'), [row[:2] for row in rows])}\n\nEach value is {types.pop()}."
    return table(("key", "description", "type"), rows)


def fields_of(shape: Shape) -> str:
    inner = shape.element if isinstance(shape, ListOf | TableOf) else shape
    assert isinstance(inner, Fields), shape
    return f"`{inner.example}`\n\n{fields(inner.keys)}"


def kinds() -> str:
    rows = [(f"`{kind.name}`", kind.doc, code(kind.example)) for kind in KINDS.values()]
    return table(("key", "description", "example"), rows)


def fields_of_kinds() -> str:
    """Document the node kinds whose value is a table."""
    tables = [(kind.name, kind.shape) for kind in KINDS.values() if isinstance(kind.shape, Fields)]
    return "\n\n".join(f"### `{name}`\n\n{fields_of(shape)}" for name, shape in tables)


def modifiers() -> str:
    parts = []
    for layer in LAYERS:
        rows = [
            (code(modifier.name), modifier.doc, describe_type(modifier.shape, modifier.example), code(modifier.example))
            for modifier in keys.MODIFIERS.values()
            if modifier.layer == layer
        ]
        parts.append(f"### {layer.capitalize()}\n\n{table(('key', 'description', 'type', 'example'), rows)}")
    return "\n\n".join(parts)


def kinds_and_modifiers() -> str:
    """Tabulate the modifiers in groups that apply to the same kinds, and list those that defaults can set."""
    by_kinds: dict[str, list[str]] = defaultdict(list)
    by_default: dict[str, list[str]] = defaultdict(list)
    for modifier in keys.MODIFIERS.values():
        excluded = [kind for kind in KINDS if kind not in modifier.kinds]
        if len(excluded) <= 1:
            accepted = " but ".join(["all", *map(code, excluded)])
        else:
            accepted = code_list(kind for kind in KINDS if kind in modifier.kinds)
        by_kinds[accepted].append(modifier.name)
        by_default[modifier.default].append(modifier.name)
    rows = [(code_list(names), accepted) for accepted, names in by_kinds.items()]
    defaults = (
        f"Defaults can set {code_list(by_default['every'])}. "
        f"Those of one kind can also set {code_list(by_default['kind'])}."
    )
    return f"{table(('modifiers', 'kinds'), rows)}\n\n{defaults}"


def limits() -> str:
    slots, worker = dict(SLOTS), WorkerSettings()
    rows = [
        ("step result, as JSON", format_size(spilled.MAX_JSON_BYTES)),
        ("result stored inline; larger ones go to the blob store", format_size(spilled.INLINE_BYTES)),
        ("large results that one expression outside a task reads", format_size(spilled.MAX_EVALUATED_BYTES)),
        ("signal payload or approval form", format_size(spilled.INLINE_BYTES)),
        ("value of a heartbeat that a retry can read", format_size(MAX_VALUE_BYTES)),
        ("results buffered in memory, per member", format_size(MAX_WAITING_BYTES)),
        ("`http` download", format_size(MAX_DOWNLOAD_BYTES)),
        ("nesting depth of a result or parameter", f"{MAX_JSON_DEPTH:,}"),
        ("step log, across all attempts", format_size(store.MAX_BYTES)),
        ("logs of one run, per member", format_size(store.MAX_RUN_BYTES)),
        ("step output quoted in an error", f"{TAIL_LINES} lines, {DETAIL_CHARS:,} characters"),
        ("concurrent attempts per process", f"{slots['*']:,}"),
        *((f"concurrent `{kind}` attempts", f"{number:,}") for kind, number in slots.items() if kind != "*"),
        ("threads for synchronous Python functions", f"{worker.threads:,}"),
        ("grace period between SIGTERM and SIGKILL", f"{worker.stop_grace_ms / 1000:g} s"),
        ("`finally` timeout", f"{FINALLY_MS / 60_000:g} minutes"),
    ]
    return table(("limit", "value"), rows)


LOW_SPACE_EFFECTS = {
    "WARNING": "the member logs a warning, reports it in `graft status`, and retains fewer Raft log entries",
    "REFUSING": "new runs and retries of finished runs are also rejected (`NoRoom`, exit code 1); active runs continue",
    "PAUSING": "active runs also start no new steps until space is freed (`paused: store_full`)",
}


def space_thresholds() -> str:
    disk = dict(DISK_THRESHOLDS)
    rows = [
        (f"{part:.0%}", f"{disk[level] >> 20} MiB", LOW_SPACE_EFFECTS[level.name])
        for level, part in reversed(QUOTA_THRESHOLDS)
    ]
    return table(("quota used", "or free disk space below", "effect"), rows)


# Options that are listed once: the name of each group, the command that defines them, and their flags.
OPTION_GROUPS = (
    ("location", "run", LOCATION_FLAGS),
    ("output", "run", ("--json", "--logs", "-q", "-v")),
    (
        "filter",
        "cancel",
        ("--queue", "--tenant", "--error-type", "--ran-on", "--where", "--search", "--since", "--until"),
    ),
    ("selection", "cancel", ("--flow", "--waiting", "--hooks", "--yes")),
    ("repair", "resume", ("--stale", "--plan-digest")),
    ("read", "inbox", ("--stale", "--json")),
)
# Single options that are listed once, by the command that defines them.
SHARED_OPTIONS = {
    "run": ("--allow-outside", "--no-bundle", "--no-wait"),
    "retry": ("--reason", "--plan"),
    "status": ("--json",),
}
RUN_ARGUMENT = "RUN is an id, an id prefix, `@ALIAS` or `last`."


def command_line() -> str:
    """Render the `--help` output of every command."""
    graft = click.Context(app.cli, info_name="graft", **app.cli.context_settings)
    parts = [RUN_ARGUMENT, "## Common options", "A command's entry says which of these it takes."]
    groups = {}
    for name, owner, flags in OPTION_GROUPS:
        records = _help_records(graft, owner, flags)
        groups[f"[{name}](#{name}-options)"] = records
        parts.append(_render_options(name, records))
    singles = [record for owner, flags in SHARED_OPTIONS.items() for record in _help_records(graft, owner, flags)]
    groups |= {code(record[0].split()[0]): [record] for record in singles}
    parts.append(_render_options("other", singles))
    for title, commands in overview.SECTIONS.items():
        parts.append(f"## {title}")
        for name in commands:
            command = app.cli.get_command(graft, name)
            assert command is not None
            parts += _render_help(command, graft, name, groups)
    return "\n\n".join(parts)


def _help_records(graft: click.Context, name: str, flags: Collection[str]) -> list[tuple[str, str]]:
    command = app.cli.get_command(graft, name)
    assert command is not None
    records = (param.get_help_record(graft) for param in command.params if param.opts[0] in flags)
    return [record for record in records if record is not None]


def _render_options(name: str, records: list[tuple[str, str]]) -> str:
    formatter = click.HelpFormatter(width=88)
    formatter.write_dl(records)
    return f"### {name.capitalize()} options\n\n```\n{formatter.getvalue()}```"


def _render_help(
    command: click.Command, parent: click.Context, name: str, groups: dict[str, list[tuple[str, str]]]
) -> Iterator[str]:
    """Yield the help of a command and its subcommands, without `--help` and the groups that it has in full."""
    records = [param.get_help_record(parent) for param in command.params]
    taken = [group for group, members in groups.items() if all(member in records for member in members)]
    shared = [record for group in taken for record in groups[group]]
    subcommands = command.commands if isinstance(command, click.Group) else {}
    command = copy(command)
    command.add_help_option = False
    command.help = re.sub(r"\s+".join(map(re.escape, RUN_ARGUMENT.split())) + r"\s*", "", command.help or "")
    command.params = [param for param in command.params if param.get_help_record(parent) not in shared]
    context = click.Context(command, parent=parent, info_name=name, terminal_width=88, **command.context_settings)
    text = command.get_help(context).partition("\n\nCommands:\n")[0]  # Each subcommand has its own entry.
    text = re.sub(r"\AUsage: [a-z -]+ \[OPTIONS]( COMMAND \[ARGS]\.\.\.)?\n\n", "", text)  # It repeats the heading.
    yield f"### {context.command_path}\n\n```\n{text}\n```"
    if taken:
        yield f"Common options: {', '.join(taken)}."
    for inner, subcommand in subcommands.items():
        yield from _render_help(subcommand, context, inner, groups)


def option_variables() -> str:
    """Tabulate the environment variables that options take their defaults from."""
    root = click.Context(app.cli)
    commands = [(name, app.cli.get_command(root, name)) for name in overview.COMMANDS]
    users: dict[tuple[str, str], list[str]] = {}
    for name, command in commands:  # The list grows by the subcommands.
        assert command is not None
        if isinstance(command, click.Group):
            commands += [(f"{name} {inner}", subcommand) for inner, subcommand in command.commands.items()]
        for param in command.params:
            if isinstance(param, click.Option) and param.envvar:
                users.setdefault((str(param.envvar), param.opts[-1]), []).append(f"`graft {name}`")
    rows = [
        (code(variable), code(option), ", ".join(names) if len(names) <= 3 else "many")
        for (variable, option), names in sorted(users.items())
    ]
    return table(("variable", "option", "commands"), rows)


def settings() -> str:
    """Render one table of settings per section."""
    parts = []
    for section in dict.fromkeys(leaf.path[:-1] for leaf in LEAVES.values()):
        rows = [
            (
                f"`{leaf.path[-1]}`",
                type_name(leaf.type).partition(", `")[0],  # without its example
                leaf.meaning.shown_default or code(format_value(leaf.type, leaf.default)),
                leaf.meaning.about + " *Reload*." * leaf.meaning.reload,
            )
            for leaf in LEAVES.values()
            if leaf.path[:-1] == section
        ]
        title = f"## `{'.'.join(section)}`" if section else "## Top level"
        parts.append(f"{title}\n\n{table(('key', 'type', 'default', 'description'), rows)}")
    aliases = [(code(key), code(alias.target) + ", negated" * alias.is_negated) for key, alias in ALIASES.items()]
    parts.append(f"## Aliases\n\n{table(('alias', 'setting'), aliases)}")
    return "\n\n".join(parts)


def executor_settings() -> str:
    rows = [
        (
            f"`{leaf.key}`",
            type_name(leaf.type).partition(", `")[0],  # without its example
            leaf.meaning.shown_default or code(format_value(leaf.type, leaf.default)),
            leaf.meaning.about,
        )
        for leaf in iter_settings(ExecutorSettings)
    ]
    return table(("key", "type", "default", "description"), rows)


def without_graft_imports(example: str) -> list[str]:
    """Return the lines of an example without its `from graft import`, and with single blank lines."""
    text = re.sub(r"^from graft import .*\n", "", example, flags=re.MULTILINE)
    return re.sub(r"\n{3,}", "\n\n", text).strip("\n").splitlines()


def diagnostics() -> str:
    """Render `graft explain` for every code, with an example and its correction as one diff.

    Only mistakes in a flow's structure (GR2xx) and in Python (GR6xx) get theirs. The others are plain from the text.
    """
    parts = []
    for entry in CODES.values():
        parts.append(f"## {entry.code}: {entry.title}\n\n{entry.text.strip()}\n")
        if entry.bad is None or entry.good is None or not entry.code.startswith(("GR2", "GR6")):
            continue
        bad = without_graft_imports(entry.bad)
        lines = difflib.unified_diff(bad, without_graft_imports(entry.good), n=len(bad), lineterm="")
        diff = "\n".join(line.rstrip() for line in list(lines)[3:])  # The first three are headers.
        parts.append(f"```diff\n{diff}\n```\n")
    return "\n".join(parts)


EXITS = {
    "SUCCEEDED": "the run or command succeeded",
    "FAILED": "the run or command failed",
    "USAGE": "invalid arguments, settings or parameters, an unknown run or member, or a flow that does not compile",
    "WAITING": "the run is unfinished: all remaining steps are waiting, for example for an approval",
    "CANCELLED": "the run was cancelled",
    "TIMED_OUT": "the run exceeded its deadline",
    "UNREACHABLE": "the cluster is unreachable or has no quorum",
    "UNCERTAIN": 'a step with `effect = "once"` may or may not have taken effect; see `graft resolve`',
    "INTERRUPTED": "interrupted; if a run had started, continue it with `graft resume`",
}


def exit_codes() -> str:
    codes = {name: code for name, code in vars(exits).items() if name.isupper() and isinstance(code, int)}
    return table(("code", "meaning"), [(str(code), EXITS[name]) for name, code in codes.items()])


def declared_metrics() -> list[Metric]:
    """Return every metric that a module declares, as a constant or in a tuple of readings, sorted by name."""
    by_name: dict[str, Metric] = {}
    for module in pkgutil.walk_packages(graft.__path__, "graft."):
        needs_extra = module.name.startswith(
            ("graft.django", "graft.executors.dask.", "graft.testing.", "graft.values.")
        )
        if not (needs_extra or module.name.endswith(".__main__")):
            for value in vars(import_module(module.name)).values():
                rows = value if isinstance(value, tuple) else (value,)
                metrics = [row.metric if isinstance(row, Reading) else row for row in rows]
                by_name |= {item.name: item for item in metrics if isinstance(item, Counter | Gauge | Histogram)}
    return [metric for _, metric in sorted(by_name.items())]


# The sections of the metrics, by the labels that all their metrics start with.
METRIC_SECTIONS = {
    ("flow_namespace", "flow"): "Flows",
    ("flow_namespace", "app"): "Apps",
    (): "Members and the cluster",
}


def metrics() -> str:
    sections: dict[tuple[str, ...], list[Sequence[str]]] = {shared: [] for shared in METRIC_SECTIONS}
    for item in declared_metrics():
        shared = next(shared for shared in sections if tuple(item.labels[: len(shared)]) == shared)
        labels = code_list(item.labels[len(shared) :])
        sections[shared].append((code(item.name), type(item).__name__.lower(), labels, item.help))
    parts = []
    for shared, rows in sections.items():
        parts.append(f"### {METRIC_SECTIONS[shared]}")
        if shared:
            parts.append(f"These all have the labels {' and '.join(map(code, shared))}.")
        parts.append(table(("metric", "type", "further labels" if shared else "labels", "meaning"), rows))
    return "\n\n".join(parts)


def discovery_kinds() -> str:
    about = {
        kind: str(import_module(f"graft.member.discovery.{kind}").__doc__).partition("\n")[0]
        for kind in DISCOVERY_KINDS
    }
    return table(("kind", "description"), [(f"`{kind}`", text) for kind, text in about.items()])


# The sections of the routes, by the first segment of their paths.
ROUTE_SECTIONS = {
    "Reading runs": ("runs", "inbox", "overview"),
    "Changing runs": (),  # the routes under /runs other than GET
    "Bulk operations": ("bulk",),
    "Flows and schedules": ("flows", "schedules"),
    "Apps and queues": ("apps", "named-queues", "queues", "workers"),
    "Cluster and sessions": ("cluster", "session", "openapi.json"),
}


def http_routes() -> str:
    """Tabulate the routes by subject. A role is shown only if it is not the usual one for the method."""
    titles = {segment: title for title, segments in ROUTE_SECTIONS.items() for segment in segments}
    sections: dict[str, list[Sequence[str]]] = {title: [] for title in ROUTE_SECTIONS}
    for route in all_routes():
        summary = (route.handler.__doc__ or "").partition("\n")[0]
        if route.rule == PUBLIC:
            summary += " *No role*."
        else:
            role = next(role for role in ("viewer", "author", "operator") if role in allowed_roles(route.rule))
            if role != ("viewer" if route.method == "GET" else "author"):
                summary += f" *Needs `{role}`*."
        segment = route.path.split("/")[1]
        title = "Changing runs" if segment == "runs" and route.method != "GET" else titles[segment]
        sections[title].append((f"`{route.method} {route.path}`", summary))
    tables = (f"### {title}\n\n{table(('route', 'description'), rows)}" for title, rows in sections.items())
    rule = "A `GET` needs the [role](roles.md) `viewer`, and any other method `author`. Exceptions are marked."
    return "\n\n".join([rule, *tables])


def roles() -> str:
    return table(("role", "intended for"), [(f"`{role}`", about) for role, about in ROLE_DESCRIPTIONS.items()])


def method_roles() -> str:
    """Tabulate the methods in groups that the same roles may call."""
    groups: dict[str, tuple[list[str], list[str]]] = defaultdict(lambda: ([], []))
    for name in (*METHODS, *STANDARD_METHODS):
        reads, writes = groups[code_list(role for role in ROLE_DESCRIPTIONS if role in allowed_roles(name))]
        (writes if name in METHODS and METHODS[name].mutates else reads).append(name)
    rows = [(allowed, code_list(reads), code_list(writes)) for allowed, (reads, writes) in groups.items()]
    return table(("roles", "methods that read", "methods that write"), rows)


def error_types() -> str:
    rows = [*((family.shown, family.doc) for family in FAMILIES.values()), *PLAIN.items()]
    rows.append((GROUP, "multiple errors in one scope, listed in `cause`; `catch` must cover all of their types"))
    return table(("type", "meaning"), [(f"`{name}`", text) for name, text in rows])


def systemd_unit() -> str:
    return f"```ini\n{(DOCS.parent / 'examples/deploy/systemd/graft.service').read_text()}```"


def sim_faults() -> str:
    rows = [(f"`{group}`", f"`{name}`", FAULTS[name]) for group, names in FAULT_CLASSES.items() for name in names]
    return table(("class", "fault", "description"), rows)


def sim_functions() -> str:
    rows = [(f"`{name}({', '.join(measure.takes)})`", measure.doc) for name, measure in MEASURES.items()]
    return table(("function", "returns"), rows)


def sim_models() -> str:
    rows = [
        (f"`{name}`", model.doc, "<br>".join(f"`world.{name}.{key}`: {spec.doc}" for key, spec in model.fields.items()))
        for name, model in MODELS.items()
    ]
    return table(("model", "description", "fields for invariants"), rows)


# The sections of each page `python-api-NAME.md`: title, module, and names.
PYTHON_API = {
    "flows": (
        ("Defining flows", "graft", "flow task Param Retry secret"),
        ("Step options and fan-out", "graft_dsl.python.steps", "Task"),
        ("Built-in steps", "graft", "sleep until approval signal shell exec_ http notify value fail"),
        ("Nurseries and cancel scopes", "graft", "open_nursery Nursery move_on_after fail_after CancelScope"),
        (
            "Inside an async flow",
            "graft",
            "step now random uuid4 restart patched info FlowInfo logger StepFailed StepTimedOut StepRejected",
        ),
        ("Talking to callers", "graft", "publish requests Request close_signal"),
        ("Inside a step", "graft", "Context KeptFile Secret Skip OutcomeUnknown NoEffect"),
        (
            "Database steps",
            "graft.database",
            "transact atransact has_committed ahas_committed prune create_outbox TransactionError",
        ),
    ),
    "runs": (
        ("Running flows", "graft", "run arun start astart get_run aget_run resume_runs aresume_runs shutdown"),
        ("Run handles and failures", "graft", "Run AsyncRun RunFailed RunCancelled RunBlocked"),
        ("Talking to a run", "graft", "signal_with_start asignal_with_start request_with_start arequest_with_start"),
        ("State, streams and rejections", "graft", "PublishedState StreamItem RequestRejected"),
        ("Apps", "graft", "App PreparedCall"),
    ),
    "client": (
        ("Connecting to a cluster", "graft.client", "Client Start Message Started"),
        ("TLS", "graft.security.tls", "TlsFiles ClientSecurity"),
    ),
    "testing": (
        ("Unit tests", "graft.testing", "play PlayedRun Signal Request Approval OtherRun Reply StepCall"),
        ("Tests of apps", "graft.testing", "EnqueuedCall"),
        (
            "Simulation",
            "graft.testing",
            "simulate FlowResult RunReport fault_plans FaultPlan plan_text StepEffect Declined",
        ),
    ),
    "dags": (
        ("Building a graph", "graft", "Planned scope finally_ repeat"),
        ("Run-time values", "graft", "item index state fn status_of error_of errors_of expression template"),
        ("Updating state and adding steps", "graft", "NodeResult Next"),
    ),
    "extending": (
        ("Custom value types", "graft", "register_codec"),
        ("Executor plug-ins", "graft.executors.interface", "Executor Job JobStatus JobStore JobRejected Unavailable"),
        ("Custom transports", "graft.transport.custom", "StreamTransport use_transport"),
        ("Contract tests", "graft.testing", "ExecutorContract TransportContract"),
        ("Embedding a member", "graft", "Cluster Factory"),
        ("Configuration", "graft.config", "load Loaded"),
        ("Compiling flows", "graft_dsl", "compile_file compile_text Compiled Diagnostic render coerce_params"),
        ("Flow tools", "graft_dsl", "format_text to_toml render_graph json_schema explain"),
    ),
}
# These are instances, so their docstrings describe their classes.
VARIABLES = {
    "graft.item": "The current item of a map.",
    "graft.index": "The index of the current item of a map.",
    "graft.state": "The run's shared state.",
    "graft.fn": "`fn.NAME(...)` calls an [expression function](expressions.md#functions).",
}
NOT_CONSTRUCTED = (
    "Run",
    "AsyncRun",
    "RunFailed",
    "RunCancelled",
    "RunBlocked",
    "Cluster",
    "Context",
    "Executor",
    "JobStore",
    "StreamTransport",
    "FaultPlan",
    "FlowInfo",
    "FlowResult",
    "Nursery",
    "PublishedState",
    "graft.Request",
    "Reply",
    "RunReport",
    "RequestRejected",
    "Planned",
    "PlayedRun",
    "PreparedCall",
    "StepRejected",
    "StepFailed",
    "StepTimedOut",
    "Task",
)  # protocols, and classes that only Graft instantiates
# Methods that only Graft's other modules call.
INTERNAL_METHODS = ("Task.with_options", "CancelScope.adopt", "CancelScope.release", "RunReport.facts")
# Entries that describe only the parameters which another entry does not.
DESCRIBED_IN = {"Client.start": "graft.client.Start"}


def format_signature(name: str, function: Any) -> str:
    """Format a signature. Unlike `str(Signature)`, the result is the same on every Python version."""
    signature = inspect.signature(function)
    parts: list[str] = []
    for parameter in signature.parameters.values():
        if parameter.name == "self" or parameter.name.startswith("_"):
            continue
        if parameter.kind is parameter.KEYWORD_ONLY and not any(part.startswith("*") for part in parts):
            parts.append("*")
        part = {"VAR_POSITIONAL": "*", "VAR_KEYWORD": "**"}.get(parameter.kind.name, "") + parameter.name
        if isinstance(parameter.annotation, str):
            part += f": {parameter.annotation}"
        if parameter.default is not parameter.empty:
            is_literal = isinstance(parameter.default, str | int | float | None) or parameter.default == ()
            part += f" = {parameter.default!r}" if is_literal else " = ..."
        parts.append(part)
    prefix = "async " if inspect.iscoroutinefunction(function) else ""
    returns = str(signature.return_annotation)
    if hasattr(function, "__wrapped__"):  # by @contextmanager or @asynccontextmanager
        returns = returns.replace("Iterator", "ContextManager")
    return f"{prefix}{name}({', '.join(parts)})" + ("" if returns == "None" else f" -> {returns}")


def format_items(body: str, prefix: str) -> str:
    """Convert a section such as `Args` to a list, in which neighbours with the same text share an item."""
    items = (" ".join(item.split()).partition(": ") for item in re.split(r"\n(?=\S)", dedent(body)))
    groups = groupby(items, key=lambda item: item[2])
    return "\n".join(f"- {prefix}{code_list(item[0] for item in group)}: {text}" for text, group in groups)


def format_docstring(value: object) -> str:
    """Convert a Google-style docstring to Markdown."""
    blocks = []
    for block in re.split(r"\n\n(?=\S)", inspect.cleandoc(value.__doc__ or "")):
        heading, _, body = block.partition(":\n")
        if heading in ("Args", "Attributes", "Raises"):
            blocks.append(format_items(body, "Raises " if heading == "Raises" else ""))
        else:
            prose, _, example = block.partition("\n\n")
            blocks.append(" ".join(prose.split()).removeprefix("::").replace("::", ":"))
            blocks.append(example and f"```python\n{dedent(example)}\n```")
    return "\n\n".join(filter(None, blocks))


def refer_to_items(text: str, other: str) -> str:
    """Replace the list items that the entry of `other` repeats word for word with a link to it."""
    described = format_docstring(pkgutil.resolve_name(other)).splitlines()
    lines = text.splitlines()
    repeated = [line for line in lines if line.startswith("- `") and line in described]
    names = ", ".join(line.removeprefix("- ").partition(": ")[0] for line in repeated)
    link = f"[`{other.rpartition('.')[2]}`](#{other.replace('.', '').lower()})"
    lines[lines.index(repeated[0])] = f"- {names}: As in {link}."
    return "\n".join(line for line in lines if line not in repeated)


def has_async_twin(cls: type, name: str) -> bool:
    """Return whether the method `a{name}` is `name` as a coroutine, with only a summary for its docstring."""
    twin = getattr(cls, f"a{name}", None)
    if not inspect.iscoroutinefunction(twin) or "\n" in inspect.cleandoc(twin.__doc__ or ""):
        return False
    return format_signature(name, twin) == f"async {format_signature(name, getattr(cls, name))}"


def document_members(cls: type) -> Iterator[str]:
    """Yield an entry for each public method and property, including inherited ones."""
    bases = [base for base in cls.__mro__ if base.__module__.startswith("graft")]
    names = dict.fromkeys(name for base in bases for name in vars(base) if not name.startswith(("_", "test_")))
    twins = {f"a{name}" for name in names if has_async_twin(cls, name)}
    for name in names:
        title = f"{cls.__name__}.{name}"
        if name in twins or title in INTERNAL_METHODS:
            continue
        member = getattr(cls, name)
        if isinstance(member, property):
            signature = f"{name}: {member.fget.__annotations__['return']}"
        elif inspect.isfunction(member) or inspect.ismethod(member):
            signature = format_signature(name, member)
        else:
            continue
        text = format_docstring(member)
        if title in DESCRIBED_IN:
            text = refer_to_items(text, DESCRIBED_IN[title])
        twin = f", or `await a{name}(…)` under asyncio or Trio" if f"a{name}" in twins else ""
        yield f"#### `{title}`\n\n`{signature}`{twin}\n\n{text}".rstrip()


def python_api(page: str) -> str:
    parts = []
    for title, module, names in PYTHON_API[page]:
        parts.append(f"## {title}")
        first_with_params: dict[str, str] = {}
        for name in names.split():
            value = getattr(import_module(module), name)
            function = value.__init__ if inspect.isclass(value) else value
            parts.append(f"### `{module}.{name}`")
            if inspect.isfunction(function) and not {name, f"{module}.{name}"} & set(NOT_CONSTRUCTED):
                signature = format_signature(name, function)
                params = signature[signature.index("(") + 1 : signature.rindex(")")]
                shared = next((known for known in first_with_params if f"{params}, ".startswith(f"{known}, ")), "")
                if shared:
                    short = code(signature.replace(shared, "…"))
                    parts.append(f"{short}, with the parameters of `{first_with_params[shared]}`.")
                else:
                    parts.append(code(signature))
                    if params.count(",") > 3:
                        first_with_params[params] = name
            parts.append(VARIABLES.get(f"{module}.{name}") or format_docstring(value))
            if inspect.isclass(value) and name != "AsyncRun":  # Its methods are those of `Run`.
                parts += document_members(value)
    return "\n\n".join(parts)


def python_names() -> str:
    """List the names on each page of the Python API reference, with links."""
    parts = []
    for page, sections in PYTHON_API.items():
        file = f"python-api-{page}.md"
        heading = (DOCS / "reference" / file).read_text(encoding="utf-8").partition("\n")[0]
        items = []
        for title, module, names in sections:
            anchor = title.lower().replace(",", "").replace(" ", "-")
            items.append(f"- [{title}]({file}#{anchor}), in `{module}`: {code_list(names.split())}")
        parts.append(f"## {heading.removeprefix('# Python API: ')}")
        parts.append("\n".join(items))
    return "\n\n".join(parts)


def exceptions() -> str:
    rows = [
        (f"`{name}`", f"`{cls.__bases__[0].__name__}`", re.sub(r"\n+(- )?", "<br>", format_docstring(cls)))
        for name, cls in vars(errors).items()
        if inspect.isclass(cls) and issubclass(cls, errors.GraftError)
    ]
    return table(("exception", "base class", "description"), rows)


PARTS: dict[str, Callable[[], str]] = {
    "budgets": budgets,
    "command-line": command_line,
    "cluster-rules": cluster_rules,
    "deploy-systemd": systemd_unit,
    "diagnostics": diagnostics,
    "discovery-kinds": discovery_kinds,
    "error-types": error_types,
    "exceptions": exceptions,
    "executor-settings": executor_settings,
    "exit-codes": exit_codes,
    "fields-of-concurrency": lambda: fields_of(keys.MODIFIERS["concurrency"].shape),
    "fields-of-catch": lambda: fields_of(keys.MODIFIERS["catch"].shape),
    "fields-of-executor-options": lambda: fields_of(keys.MODIFIERS["executor_options"].shape),
    "fields-of-hooks": lambda: fields_of(keys.HOOKS),
    "fields-of-invariant": lambda: fields_of(keys.INVARIANT),
    "fields-of-kinds": fields_of_kinds,
    "fields-of-mock": lambda: fields_of(keys.MOCK),
    "fields-of-param": lambda: fields_of(keys.PARAM),
    "fields-of-pool": lambda: fields_of(keys.POOL),
    "fields-of-retry": lambda: fields_of(keys.MODIFIERS["retry"].shape),
    "fields-of-secret": lambda: fields_of(keys.SECRET),
    "fields-of-sim": lambda: fields_of(keys.SIM),
    "fields-of-sim-other": lambda: fields_of(keys.SIM_OTHER),
    "fields-of-sim-run": lambda: fields_of(keys.SIM_RUN),
    "fields-of-state": lambda: fields_of(keys.STATE_FIELD),
    "functions": functions,
    "inherited-variables": lambda: code_list(INHERITED_VARIABLES),
    "join-rules": join_rules,
    "limits": limits,
    "kinds": kinds,
    "kinds-and-modifiers": kinds_and_modifiers,
    "method-roles": method_roles,
    "metrics": metrics,
    "modifiers": modifiers,
    **{f"pages-of-{name}": partial(pages, name) for name in INDEXED},
    "option-variables": option_variables,
    "pauses": pause_reasons,
    **{f"python-api-{page}": partial(python_api, page) for page in PYTHON_API},
    "python-names": python_names,
    "refusals": rejection_reasons,
    "http-routes": http_routes,
    "roles": roles,
    "room": space_thresholds,
    "settings": settings,
    "attempt-code-states": lambda: transitions(attempt_lifecycle.CODE),
    "attempt-delivery-states": lambda: transitions(attempt_lifecycle.DELIVERY),
    "attempt-report-states": lambda: transitions(attempt_lifecycle.REPORT),
    "run-states": lambda: transitions(lifecycle.RUN),
    "scope-states": lambda: transitions(lifecycle.SCOPE),
    "sim-faults": sim_faults,
    "sim-functions": sim_functions,
    "sim-models": sim_models,
    "sim-rules": lambda: table(
        ("invariant", "violated when"), [(f"`{name}`", text) for name, text in SIM_RULES.items()]
    ),
    "step-meanings": step_statuses,
    "step-states": lambda: transitions(lifecycle.STEP),
    "top-keys": lambda: fields(keys.TOP_LEVEL_KEYS),
    "time-spent": lambda: table(("value", "meaning"), [(f"`{name}`", text) for name, text in ACTIVITIES.items()]),
}


def renew(text: str) -> str:
    """Regenerate a page's marked sections. Raises `KeyError` for a name that is not in `PARTS`."""
    return PART.sub(lambda match: f"{match['head']}{PARTS[match['name']]()}\n{match['tail']}", text)


def generate_files() -> Iterator[tuple[Path, str]]:
    """Yield the path and up-to-date contents of every page and of the JSON Schema."""
    for page in sorted(DOCS.rglob("*.md")):
        yield page, renew(page.read_text(encoding="utf-8"))
    yield DOCS / "reference" / SCHEMA_FILE, schema_text()


def main(check: bool) -> int:
    stale = [(path, text) for path, text in generate_files() if not path.exists() or path.read_text("utf-8") != text]
    for path, text in stale:
        if not check:
            path.write_text(text, encoding="utf-8")
        print(f"{path.relative_to(DOCS.parent)}: {'out of date, run docs/generate.py' if check else 'written'}")
    return 1 if check and stale else 0


if __name__ == "__main__":
    sys.exit(main("--check" in sys.argv[1:]))
