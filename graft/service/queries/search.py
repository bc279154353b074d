"""Matching of runs against search words and `--where` expressions."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from hashlib import blake2b
from typing import Any, Final

from graft.api.run_query import FIELDS, CandidateRun, RunDetails, RunQuery
from graft.engine.driver.state.reasons import plain_reason
from graft.engine.driver.state.view import RunHead, StateView
from graft.engine.records import Run
from graft.errors import ExpressionError, UsageError
from graft.expressions import Tree, compile_tree, walk
from graft.ids import HOOK_MARK
from graft.namespaces import unqualified
from graft.plan.codec import frozen as without_lists
from graft.plan.spilled import decode_stored, is_spilled, with_json_forms

_WORD: Final = re.compile(r"\w+")
MAX_TEXT: Final = 20_000  # searchable characters per run
TABLES: Final = ("params", "labels")


def tokenize(text: str) -> list[str]:
    """Split `text` into case-folded words."""
    return _WORD.findall(text.casefold())


def searched_text(id: str, name: str, reason: str, details: RunDetails) -> str:
    """Return the searchable text of a run."""
    params = (text for value in details.params.values() for text in _scalars(value))
    joined = " ".join((id, name, reason, details.error_type, details.error_text, *details.labels.values(), *params))
    return joined[:MAX_TEXT]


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


def run_details(view: StateView, run: Run) -> RunDetails:
    plan = view.plan_of(run).plan
    stored = None if run.caller else view.params(run.no, 0)  # a hook's params describe its parent run
    values: Mapping[str, Any] = {} if stored is None else with_json_forms(decode_stored(stored))
    values = {name: value for name, value in values.items() if not is_spilled(value)}
    public = {param.name: values[param.name] for param in plan.root.params if not param.secret and param.name in values}
    leaves = [] if run.error is None else list(run.error.leaves())
    text = "; ".join(f"{leaf.title} {leaf.detail}".strip() for leaf in leaves)
    return RunDetails(public, dict(plan.labels), leaves[0].type if leaves else "", text)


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


def index_terms(run: Run, details: RunDetails) -> set[str]:
    """Return the index terms of a finished run: its words and its comparable fields."""
    flow, schedule = unqualified(run.name), unqualified(run.schedule)
    fields = {"status": run.status, "name": flow, "schedule": schedule, "error.type": details.error_type}
    fields |= {f"params.{name}": value for name, value in details.params.items()}
    fields |= {f"labels.{name}": value for name, value in details.labels.items()}
    facts = {term for name, value in fields.items() if (term := _equality_term(name, value)) is not None}
    return facts.union(tokenize(searched_text(run.id, run.name, plain_reason(run.reason), details)))


def _required_terms(tree: Tree) -> Iterator[str]:
    """Yield the terms that every matching run must have, based on the expression's required equalities."""
    match tree:
        case ("and", *parts):
            for part in parts:
                yield from _required_terms(part)
        case ("compare", left, (("==", right),)):
            for field, constant in ((left, right), (right, left)):
                name = _field(field)
                if (
                    name is not None
                    and constant[0] == "const"
                    and (term := _equality_term(name, constant[1])) is not None
                ):
                    yield term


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
        if query.where is not None:
            try:
                tree = without_lists(query.where)
                self._program = compile_tree(tree)
                self.terms.update(_required_terms(tree))
                self._referenced = {table: frozenset(_referenced_keys(tree, table)) for table in TABLES}
            except (ExpressionError, ArithmeticError, LookupError, TypeError, ValueError) as error:
                raise UsageError(f"--where: invalid expression: {error}") from None

    def may_match(self, run: RunHead) -> bool:
        """Apply the filters that need only the run's header."""
        query = self._query
        return (
            run.id.startswith(query.prefix)
            and query.name in ("", run.name)
            and (query.hooks or HOOK_MARK not in run.id)
        )

    def matches(self, run: CandidateRun) -> bool:
        """Return whether the run matches. Raises UsageError if the expression fails on it."""
        summary = run.summary
        if self._words:
            text = searched_text(summary.run_id, summary.name, summary.reason, run.details)
            if not self._words.issubset(tokenize(text)):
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
            return bool(self._program(look_up))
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
