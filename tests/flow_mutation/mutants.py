"""The mutants of the examples, each of which lacks one safeguard.

Flows are mutated as documents. An example that exists only in Python is converted to TOML first.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from copy import deepcopy
from functools import reduce
from operator import getitem
from pathlib import Path
from typing import Any, Final

from attrs import frozen

from graft.use_cases.flows.loading import compile_flow
from graft_dsl.toml.writer import to_toml

EXAMPLES: Final = Path(__file__).parents[2] / "examples"
PYTHON_ONLY: Final = {"etl": "etl.py", "expenses": "claims.py", "models": "models.py", "support": "support.py"}
OPERATORS: Final = {"undo": "undo", "effect": "key", "max_parallel": "limit", "uses": "limit", "concurrency": "limit"}
"""The keys to remove, and the class of the resulting mutant."""
LABELS: Final = tomllib.loads(Path(__file__).with_name("labels.toml").read_text())
REQUIREMENTS: Final = tomllib.loads(Path(__file__).with_name("requirements.toml").read_text())
_KEY: Final = re.compile(r"\$\{ *\w+\.key *\}")

Document = dict[str, Any]


@frozen
class Example:
    """A correct flow. `file` is the name of its document in `directory`."""

    name: str
    directory: Path
    file: str = "flow.toml"

    def document(self) -> Document:
        if self.name in PYTHON_ONLY:
            compiled = compile_flow(str(self.directory / PYTHON_ONLY[self.name]), resolve_python=False)
            return next(iter(compiled.documents.values())).table
        return tomllib.loads((self.directory / self.file).read_text())


@frozen
class Mutant:
    """A change to an example, which replaces the content of `file` with `text`."""

    name: str
    operator: str
    file: str
    text: str


def examples() -> list[Example]:
    names = sorted({*PYTHON_ONLY, *(path.parent.name for path in EXAMPLES.glob("*/flow.toml"))})
    gallery = sorted(EXAMPLES.glob("sim-gallery/*.fixed.toml"))
    return [
        *(Example(name, EXAMPLES / name) for name in names),
        *(Example(path.name.partition(".")[0], path.parent, path.name) for path in gallery),
    ]


def mutants(example: Example, document: Document) -> Iterator[Mutant]:
    """Yield the mutants of a flow, its sub-flows and its task modules."""
    yield from flow_mutants(example.name, example.file, document)
    tables = [table for _, table in _tables(document)]
    for file in sorted({table["flow"] for table in tables if "flow" in table}):
        yield from flow_mutants(example.name, file, tomllib.loads((example.directory / file).read_text()))
    for file in sorted({f"{table['python'].partition(':')[0]}.py" for table in tables if "python" in table}):
        source = (example.directory / file).read_text()
        if (text := source.replace("ctx.idempotency_key", "(ctx.idempotency_key + str(ctx.attempt))")) != source:
            yield Mutant(f"{example.name}: {file} key", "key", file, text)


def flow_mutants(flow: str, file: str, document: Document) -> Iterator[Mutant]:
    for path, table in _tables(document):
        for removed, operator, changed in _removals(table):
            copy = deepcopy(document)
            target = reduce(getitem, path, copy)
            target.clear()
            target.update(changed)
            yield Mutant(f"{flow}: {'/'.join(path[1::2]) or 'flow'} {removed}", operator, file, to_toml(copy))


def _tables(table: Document, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Document]]:
    """Yield a flow and all its nodes, with their key paths."""
    yield path, table
    for section in ("nodes", "finally"):
        for name, node in table.get(section, {}).items():
            yield from _tables(node, (*path, section, name))


def _removals(table: Document) -> Iterator[tuple[str, str, Document]]:
    for key, operator in OPERATORS.items():
        if table.get(key, "pure") != "pure":
            yield key, operator, _without(table, key, *(("check", "trust_check") if key == "effect" else ()))
    for name in table.get("needs", ()):
        rest = [other for other in table["needs"] if other != name]
        yield f"needs {name}", "needs", table | {"needs": rest} if rest else _without(table, "needs")
    for key in ("http", "env", "with", "undo", "check"):
        if key in table and (changed := _without_keys(table[key])) != table[key]:
            yield f"{key} key", "key", table | {key: changed}


def _without(table: Document, *keys: str) -> Document:
    return {key: value for key, value in table.items() if key not in keys}


def _without_keys(value: Any) -> Any:
    """Replace each `${ STEP.key }` with a constant."""
    if isinstance(value, dict):
        return {key: _without_keys(item) for key, item in value.items()}
    return _KEY.sub("none", value) if isinstance(value, str) else value
