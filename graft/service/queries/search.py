"""Matching of runs against search words and `--where` expressions.

The index holds only sets of terms, so it covers start times with nested buckets: a run has one term for each bucket
size, and a time range becomes a choice among the few buckets that tile it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime
from functools import lru_cache
from hashlib import blake2b
from itertools import islice
from typing import Any, Final

from graft.api.django_calls import format_django_arguments
from graft.api.run_query import FAILING, FIELDS, IS_SUSPECT, CandidateRun, RunDetails, RunQuery
from graft.api.runs import error_type
from graft.api.timestamps import iso
from graft.engine.driver.state.reason_formatting import brief_value, plain_reason
from graft.engine.driver.state.view import RunHead, StateView
from graft.engine.records import Run, decode_record, run_key
from graft.engine.state import State
from graft.errors import ExpressionError, UsageError
from graft.expressions import Tree, compile_tree, walk
from graft.expressions.budget import Strictness
from graft.ids import HOOK_MARK
from graft.namespaces import unqualified
from graft.plan import ErrorRecord
from graft.plan.apps import split_app_base
from graft.plan.codec import frozen as without_lists
from graft.plan.named_queues import DEFAULT_QUEUE
from graft.plan.spilled import decode_stored, is_spilled, with_json_forms
from graft.plan.tags import displayed
from graft.service.queries.selections import narrow
from graft.service.queries.unfinished import Selection
from graft.statuses import BAD, FINAL

_WORD: Final = re.compile(r"\w+")
MAX_TEXT: Final = 20_000  # searchable characters per run, and again for its causes
MAX_CAUSE_ROWS: Final = 2000  # the scopes, and again the steps, that are read for the causes of a run
MAX_LISTED_PARAMS: Final = 20
MAX_LISTED_TEXT: Final = 80  # characters
TABLES: Final = ("params", "labels")
BUCKET_BITS: Final = range(22, 46, 4)  # a bucket spans 2**bits ms, from 70 minutes to 139 years
END_OF_TIME: Final = 1 << BUCKET_BITS.stop


def tokenize(text: str) -> list[str]:
    """Split `text` into case-folded words."""
    return _WORD.findall(text.casefold())


def searched_text(id: str, alias: str, name: str, reason: str, details: RunDetails) -> str:
    """Return the searchable text of a run."""
    params = (text for value in details.params.values() for text in _scalars(value))
    texts = (id, alias, name, reason, details.error_type, details.error_text, *details.labels.values(), *params)
    return " ".join(texts)[:MAX_TEXT]


def _scalars(value: Any) -> Iterator[str]:
    """Yield every string and number in a JSON value."""
    stack = [value]
    while stack:
        match stack.pop():
            case dict() as table:
                stack += table.values()
            case list() as items:
                stack += items
            case str() | int() | float() as one:
                yield str(one)


def public_params(view: StateView, run: Run) -> dict[str, Any]:
    """Return the params that are not secret, in the order of their declaration."""
    stored = None if run.caller else view.params(run.no, 0)  # a hook's params describe its parent run
    values: Mapping[str, Any] = {} if stored is None else with_json_forms(decode_stored(stored))
    declared = view.plan_of(run).plan.root.params
    return {param.name: values[param.name] for param in declared if not param.secret and param.name in values}


def listed_params(view: StateView, run_id: str) -> dict[str, str]:
    """Return a run's params for `RunPage.params`. A run that has just been removed has none."""
    run = view.run_by_id(run_id)
    params = {} if run is None else public_params(view, run)
    # A Django task's arguments are at the end of its `call`, where the abbreviation would cut them off.
    if (arguments := format_django_arguments(params)) is not None:
        params["call.arguments"] = arguments
    return {name: _abbreviate(value) for name, value in islice(params.items(), MAX_LISTED_PARAMS)}


def _abbreviate(value: Any) -> str:
    shown = displayed(value)
    text = shown if isinstance(shown, str) else brief_value(value)
    return text if len(text) <= MAX_LISTED_TEXT else text[: MAX_LISTED_TEXT - 1] + "…"


def run_details(view: StateView, run: Run) -> RunDetails:
    plan = view.plan_of(run).plan
    public = {name: value for name, value in public_params(view, run).items() if not is_spilled(value)}
    leaves = [] if run.error is None else list(run.error.leaves())
    text = "; ".join(f"{leaf.title} {leaf.detail}".strip() for leaf in leaves)
    # The queue has no index term, since the indexes of earlier releases would lack it.
    queue = (run.queue or plan.root.nodes[0].queue or DEFAULT_QUEUE) if plan.root.is_task else ""
    return RunDetails(public, dict(plan.labels), error_type(run.error), text, queue)


def run_releases(view: StateView, run: Run) -> list[str]:
    """Return the releases of an app that have called or executed the steps of a run, including discarded ones."""
    return sorted({*run.releases, *step_releases(view, run)})


def step_releases(view: StateView, run: Run) -> set[str]:
    """Return the releases of an app that have called or executed the current steps of a run."""
    if split_app_base(run.base) is None:
        return set()
    releases = {step.release for step in view.steps_of(run.no)}
    for scope in view.scopes_of(run.no):
        if scope.history is not None:
            journal = view.read_journal(scope)
            releases.update(journal.calls[ordinal].call.release for ordinal in journal.order())
    return releases - {""}


def run_causes(view: StateView, run: Run) -> str:
    """Return the searchable text of the errors in a run, with their causes, including tolerated and parked ones."""
    errors = [*([] if run.error is None else [run.error]), *_tolerated_errors(view, run), *_parked_errors(view, run)]
    for error in errors:  # the list grows, since causes can nest too deeply for recursion
        errors += error.cause
    # Titles come first, so that long tracebacks cannot displace them.
    texts = [*(f"{error.type} {error.title}" for error in errors), *(error.detail for error in errors)]
    return " ".join(dict.fromkeys(texts))[:MAX_TEXT]


def _parked_errors(view: StateView, run: Run) -> list[ErrorRecord]:
    """Return the errors of the steps that have given up and wait for a user."""
    steps = () if run.status in FINAL else islice(view.live_steps(run.no), MAX_CAUSE_ROWS)
    return [step.error for step in steps if step.error is not None and State.is_parked(step)]


def _tolerated_errors(view: StateView, run: Run) -> list[ErrorRecord]:
    """Return the errors that did not fail a run. A map's scope holds its first few, which saves reading its items."""
    if not run.tolerated:
        return []

    def records(table: str) -> Iterator[Any]:
        rows = view.pages(table, run_key(run.no), run_key(run.no + 1), group=run_key(run.no))
        return (decode_record(table, data) for _, data in islice(rows, MAX_CAUSE_ROWS))

    maps = (scope for scope in records("scopes") if scope.kind == "map" and scope.outcome in ("", "succeeded"))
    errors = [error for scope in maps for error in scope.errors]
    if len(errors) != run.tolerated:
        errors += (step.error for step in records("steps") if step.is_tolerated and step.error is not None)
    return errors


def _equality_term(name: str, value: Any) -> str | None:
    """Return the index term for `name == value`, if the value is indexable. Equal values get the same term."""
    if isinstance(value, str):
        text = f"'{value}"
    elif isinstance(value, (int, float)) and abs(value) < 1 << 53:
        text = repr(float(value))
    else:
        return None
    return _hash_term(f"{name}={text}")


@lru_cache(maxsize=4096)
def _hash_term(fact: str) -> str:
    return "x" + blake2b(fact.encode(errors="replace"), digest_size=8).hexdigest()


def schedule_term(run: Run) -> str:
    """Return the term that is shared by the scheduled runs of a schedule."""
    return _hash_term(f"scheduled by {run.name}\0{run.schedule}")


def param_terms(params: Mapping[str, Any]) -> list[str]:
    """Return the terms that the runs with these params share."""
    return [term for name, value in params.items() if (term := _equality_term(f"params.{name}", value)) is not None]


def index_terms(view: StateView, run: Run) -> set[str]:
    """Return the index terms of a finished run: its words, its comparable fields and its start time."""
    details = run_details(view, run)
    flow, schedule = unqualified(run.name), unqualified(run.schedule)
    fields = {"status": run.status, "name": flow, "schedule": schedule, "error.type": details.error_type}
    fields |= {f"params.{name}": value for name, value in details.params.items()}
    fields |= {f"labels.{name}": value for name, value in details.labels.items()}
    facts = {term for name, value in fields.items() if (term := _equality_term(name, value)) is not None}
    facts.update(_bucket_term(bits, run.started_wall >> bits) for bits in BUCKET_BITS)
    if run.status == "succeeded" and run.scheduled_time:  # This finds the success that supersedes a failure.
        facts.add(schedule_term(run))
    text = searched_text(run.id, run.alias, run.name, plain_reason(run.reason), details)
    return facts.union(tokenize(text), tokenize(run_causes(view, run)))


def _bucket_term(bits: int, number: int) -> str:
    return f"t{bits}_{number:x}"


def _range_term(first: int, last: int) -> str:
    """Return a term that every run has if it started between two timestamps, inclusive."""
    buckets, start = list[str](), first >> BUCKET_BITS[0] << BUCKET_BITS[0]
    while start <= last or not buckets:
        fitting = (bits for bits in BUCKET_BITS if start % (1 << bits) == 0 and start + (1 << bits) <= last + 1)
        bits = max(fitting, default=BUCKET_BITS[0])
        buckets.append(_bucket_term(bits, start >> bits))
        start += 1 << bits
    return " ".join(buckets)


def _conjuncts(tree: Tree) -> Iterator[Tree]:
    """Yield the conditions that must all hold for the expression to be true."""
    match tree:
        case ("and", *parts):
            for part in parts:
                yield from _conjuncts(part)
        case _:
            yield tree


def _start_range(tree: Tree) -> tuple[int, int]:
    """Return inclusive bounds on the start time of every matching run."""
    first, last = 0, END_OF_TIME - 1
    for condition in _conjuncts(tree):
        match condition:
            case ("compare", ("var", "started_at"), ((">" | ">=" | "<" | "<=" as operator, ("const", str(text))),)):
                if (bound := _timestamp(text)) is not None:
                    first, last = (max(first, bound), last) if ">" in operator else (first, min(last, bound))
    return first, last


def _timestamp(text: str) -> int | None:
    """Return the time that `text` denotes, if comparing it as a string with `started_at` compares the times."""
    try:
        wall = round(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp() * 1000)
    except ValueError:
        return None
    return wall if 0 <= wall < END_OF_TIME and (iso(wall) or "").startswith(text) else None


def _required_terms(tree: Tree) -> Iterator[str]:
    """Yield the terms that every matching run must have, based on the expression's required equalities."""
    for condition in _conjuncts(tree):
        match condition:
            case ("compare", left, (("==", right),)):
                for field, constant in ((left, right), (right, left)):
                    name = _field(field)
                    if name and constant[0] == "const" and (term := _equality_term(name, constant[1])):
                        yield term


def _excluded_flows(tree: Tree) -> Iterator[str]:
    """Yield the flow names that the expression rules out with `name != NAME`."""
    for condition in _conjuncts(tree):
        match condition:
            case ("compare", ("var", "name"), (("!=", ("const", str(name))),)):
                yield name


def _field(tree: Tree) -> str | None:
    """Return the indexed field that `tree` refers to, if any."""
    match tree:
        case ("var", "status" | "name" | "schedule" as name):
            return str(name)
        case ("attr", ("var", "error"), "type"):
            return "error.type"
        case ("attr", ("var", "params" | "labels" as table), str(name)):
            return f"{table}.{name}"
        case ("index", ("var", "params" | "labels" as table), ("const", str(name))):
            return f"{table}.{name}"
    return None


class RunFilter:
    """A compiled query. Raises UsageError if the query is invalid."""

    def __init__(self, query: RunQuery) -> None:
        self._query, self._words = query, set(tokenize(query.search))
        if query.search and not self._words:
            raise UsageError("nothing to search for: --search takes words")
        self.terms = set(self._words)  # index terms that every finished match has
        if query.name and (term := _equality_term("name", unqualified(query.name))) is not None:
            self.terms.add(term)
        self._program, self._referenced = None, dict[str, frozenset[str]]()
        self._started: tuple[int, int] | None = None
        self.uses_failing = False
        self.uses_suspect = False
        self._only_failed = False
        self._excluded_flows = frozenset[str]()
        self.selection = Selection(flow=unqualified(query.name) or None)
        if query.where is not None:
            try:
                tree = without_lists(query.where)
                self._program = compile_tree(tree)
                self.terms.update(_required_terms(tree))
                self.selection = narrow(self.selection, _conjuncts(tree))
                self.uses_failing = FAILING in walk(tree)
                self.uses_suspect = IS_SUSPECT in walk(tree)
                self._only_failed = FAILING in _conjuncts(tree)
                if self._only_failed:
                    self.terms.add(" ".join(str(_equality_term("status", status)) for status in sorted(BAD)))
                self._excluded_flows = frozenset(_excluded_flows(tree))
                if (started := _start_range(tree)) != (0, END_OF_TIME - 1):
                    self._started = started
                    self.terms.add(_range_term(*started))
                self._referenced = {table: frozenset(_referenced_keys(tree, table)) for table in TABLES}
            except (ExpressionError, ArithmeticError, LookupError, TypeError, ValueError) as error:
                raise UsageError(f"--where: invalid expression: {error}") from None

    def may_match(self, run: RunHead) -> bool:
        """Apply the filters that need only the run's header."""
        query = self._query
        return (
            run.id.startswith(query.prefix)
            and query.name in ("", run.name)
            and (not self._only_failed or run.status in BAD)
            and not (self._excluded_flows and unqualified(run.name) in self._excluded_flows)
            and (query.hooks or HOOK_MARK not in run.id)
            and (self._started is None or self._started[0] <= run.started_wall <= self._started[1])
        )

    def rules_out(self, *, is_failing: bool) -> bool:
        """Return whether `failing` alone decides against a run, which saves reading it."""
        return self._only_failed and not is_failing

    def matches(self, run: CandidateRun) -> bool:
        """Return whether the run matches. Raises UsageError if the expression fails on it."""
        summary = run.summary
        if self._words:
            text = searched_text(summary.run_id, summary.alias, summary.name, summary.reason, run.details)
            missing = self._words.difference(tokenize(text))
            if missing and not missing.issubset(tokenize(run.read_causes())):
                return False
        return self._program is None or self._evaluate(run)

    def _evaluate(self, run: CandidateRun) -> bool:
        """Evaluate the expression. Missing params and labels are null, and errors that they cause mean no match."""
        assert self._program is not None
        has_missing = False

        def look_up(name: str) -> Any:
            nonlocal has_missing
            if name not in FIELDS:
                raise ExpressionError(f"unknown name `{name[:80]}`")
            value = FIELDS[name][2](run)
            absent = self._referenced.get(name, frozenset()) - value.keys() if name in TABLES else frozenset[str]()
            has_missing = has_missing or bool(absent)
            return {**value, **dict.fromkeys(absent)} if absent else value

        try:
            return bool(self._program(look_up, strictness=Strictness.LENIENT))
        except ExpressionError as error:
            if has_missing:
                return False
            raise UsageError(f"--where: {error.message} (for run {run.summary.run_id})", hint=error.hint) from error


def _referenced_keys(tree: Tree, table: str) -> Iterable[str]:
    """Yield the keys of `table` that the expression refers to."""
    for node in walk(tree):
        match node:
            case ("attr", ("var", str(name)), str(field)) if name == table:
                yield field
            case ("index", ("var", str(name)), ("const", str(field))) if name == table:
                yield field
