"""Repository-wide lint rules that ruff does not offer. Each returns its violations as a key and a location.

Parsing and walking all files is slow, so each rule skips those whose text cannot contain a violation.
"""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import cached_property
from itertools import pairwise
from pathlib import Path

import grimp
from attrs import define, frozen

ROOT = Path(__file__).resolve().parents[2]

# The rule on sleeps applies to the tests, and the other rules to the packages.
PACKAGES = ("graft", "dsl/graft_dsl")
CODE = (*PACKAGES, "tests", "examples", "fuzz", "docs")
# Generated, installed, or for users.
FOREIGN = ("graft/transport/proto/", "graft/web/ui/node_modules/", "dsl/graft_dsl/templates/")
MAY_SLEEP = (
    "tests/apps/acceptance/shop/",
    "tests/bench/",
    "tests/chaos/",
    "tests/compatibility/async_project/",
    "tests/promises/",  # Its clock is virtual.
    "tests/rates/",  # So is this one's.
    "tests/retries/",  # And this one's.
    "tests/simulators/",  # And theirs.
    "tests/use_cases/cooperation/flows.py",
    "tests/support/waiting.py",
)

# Code that simulations never run: sockets and step processes.
NOT_SIMULATED = ("graft/transport/", "graft/worker/processes/supervisor.py", "graft/worker/hosts/isolation.py")

REPLAY_RULES = "/engine/replay_rules.py"  # the table, below its package

PLACEHOLDER = re.compile(r"\{[A-Za-z_][\w.]*\}")

Violations = dict[str, str]


@define(slots=False)
class Tree:
    """The sources under `root`. `packages` are importable; `code` lists all directories to check."""

    root: Path
    packages: tuple[str, ...] = PACKAGES
    code: tuple[str, ...] = CODE

    @cached_property
    def sources(self) -> dict[str, str]:
        """The text of every Python file by its path in the tree."""
        paths = sorted(path for package in self.code for path in (self.root / package).rglob("*.py"))
        names = {path.relative_to(self.root).as_posix(): path for path in paths}
        return {name: path.read_text() for name, path in names.items() if not name.startswith(FOREIGN)}

    @cached_property
    def modules(self) -> dict[str, ast.Module]:
        """The syntax tree of every file in the packages."""
        return {name: ast.parse(source) for name, source in self.sources.items() if name.startswith(self.packages)}

    def classes(self) -> Iterator[tuple[str, ast.ClassDef]]:
        """Yield the top-level classes of the packages."""
        for name, module in self.modules.items():
            yield from ((name, statement) for statement in module.body if isinstance(statement, ast.ClassDef))


def import_cycles(tree: Tree) -> Violations:
    """Find import cycles, including function-level and TYPE_CHECKING imports."""
    graph = grimp.build_graph(*(Path(package).name for package in tree.packages), cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    cycles: dict[str, list[str]] = defaultdict(list)
    for cycle in strongly_connected(imports):
        packages = {".".join(module.split(".")[:2]) for module in cycle}
        cycles[" ".join(sorted(packages))].append(" ↔ ".join(sorted(cycle)))
    return {package: "; ".join(sorted(descriptions)) for package, descriptions in cycles.items()}


def sleeps(tree: Tree) -> Violations:
    """Find tests that sleep on a real clock instead of using `support/waiting.py`."""
    violations = {}
    for name, source in tree.sources.items():
        if not name.startswith("tests/") or name.startswith(MAY_SLEEP):
            continue
        if ".sleep" not in source or "autojump" in source:
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Call) and ast.unparse(node.func) in ("trio.sleep", "time.sleep"):
                violations[name] = f"line {node.lineno}"
    return violations


def missing_f_prefixes(tree: Tree) -> Violations:
    """Find concatenated f-strings in which a part has a placeholder but no `f` prefix."""
    violations = {}
    for name, module in tree.modules.items():
        if not PLACEHOLDER.search(tree.sources[name]):
            continue
        texts = [part for node in ast.walk(module) if isinstance(node, ast.JoinedStr) for part in node.values]
        for part in texts:
            hit = PLACEHOLDER.search(str(part.value)) if isinstance(part, ast.Constant) else None
            if hit is not None:
                violations[f"{Path(name).name}:{hit[0]}"] = f"{name}:{part.lineno}"
    return violations


def address_sets(tree: Tree) -> Violations:
    """Find sets of identity-hashed objects, whose order varies even with a fixed seed."""
    by_address = {
        (name.removeprefix("dsl/").removesuffix(".py").replace("/", "."), cls.name)
        for name, cls in tree.classes()
        if _is_hashed_by_address(cls)
    }
    violations = {}
    for name, module in tree.modules.items():
        if "set[" not in tree.sources[name] or name.startswith(NOT_SIMULATED):
            continue
        classes = {cls.name for cls in module.body if isinstance(cls, ast.ClassDef) and _is_hashed_by_address(cls)}
        imports = (node for node in ast.walk(module) if isinstance(node, ast.ImportFrom))
        classes |= {alias.name for node in imports for alias in node.names if (node.module, alias.name) in by_address}
        for node in ast.walk(module):
            if isinstance(node, ast.Subscript) and ast.unparse(node.value) in ("set", "frozenset"):
                for held in classes.intersection(re.findall(r"\w+", ast.unparse(node.slice))):
                    violations[f"{Path(name).name}:{held}"] = f"{name}:{node.lineno}"
    return violations


def unnamed_rules(tree: Tree) -> Violations:
    """Find comparisons of the version of the replay rules with a bare number."""
    violations = {}
    for name, module in tree.modules.items():
        if "rules" not in tree.sources[name]:
            continue
        for node in ast.walk(module):
            if not isinstance(node, ast.Compare):
                continue
            for operands in pairwise([node.left, *node.comparators]):
                if any(map(_is_rules, operands)) and any(map(_has_bare_number, operands)):
                    violations[f"{name}:{node.lineno}"] = ast.unparse(node)
    return violations


def stray_rules(tree: Tree) -> Violations:
    """Find replay rules outside their table: by their name, or because the version in force is compared with them."""
    known = {"RULES", *_replay_rules(tree)}
    violations = {}
    for name, module in tree.modules.items():
        if name.endswith(REPLAY_RULES) or "rules" not in tree.sources[name].lower():
            continue
        for node in ast.walk(module):
            match node:
                case ast.Assign(targets=[target], value=value) | ast.AnnAssign(target=target, value=value):
                    if _name_of(target).endswith("_RULES") and not _is_collection(value):
                        violations[f"{name}:{node.lineno}"] = ast.unparse(node)
                case ast.Compare():
                    for operands in pairwise([node.left, *node.comparators]):
                        constants = {text for text in map(_name_of, operands) if text.isupper()}
                        if any(map(_is_rules, operands)) and constants - known:
                            violations[f"{name}:{node.lineno}"] = ast.unparse(node)
    return violations


def unused_rules(tree: Tree) -> Violations:
    """Find replay rules that no comparison uses. One in the simulator does not count, as it only checks the engine."""
    unused = _replay_rules(tree)
    for name, module in tree.modules.items():
        if "/sim/" in name or "_RULES" not in tree.sources[name]:
            continue
        for node in ast.walk(module):
            if isinstance(node, ast.Compare):
                for operand in (node.left, *node.comparators):
                    unused.pop(_name_of(operand), None)
    return {name: f"line {row.lineno}" for name, (row, _) in unused.items()}


def malformed_rules(tree: Tree) -> Violations:
    """Find rows of the replay rules that lack the usual name, a literal version, or exactly one sentence."""
    violations = {}
    for name, (row, text) in _replay_rules(tree).items():
        has_version = isinstance(row, ast.AnnAssign) and row.value is not None and _has_bare_number(row.value)
        is_one_sentence = text.endswith(".") and not re.search(r"\.\s", text)
        if not (name.endswith("_RULES") and has_version and is_one_sentence):
            violations[name] = f"line {row.lineno}"
    return violations


def strongly_connected(edges: dict[str, set[str]]) -> list[set[str]]:
    """Return the strongly connected components that have at least two nodes."""

    def reached(start: str) -> set[str]:
        seen, todo = set[str](), [start]
        while todo:
            for successor in edges[todo.pop()] - seen:
                seen.add(successor)
                todo.append(successor)
        return seen

    reach = {node: reached(node) for node in edges}
    cyclic = sorted(node for node in edges if node in reach[node])
    groups = {
        frozenset({node, *(successor for successor in reach[node] if node in reach[successor])}) for node in cyclic
    }
    return [set(group) for group in sorted(groups, key=sorted) if len(group) > 1]


def _is_hashed_by_address(node: ast.ClassDef) -> bool:
    head = [ast.unparse(part) for part in (*node.decorator_list, *node.bases, *node.keywords)]
    return not head or any("eq=False" in part for part in head)


def _replay_rules(tree: Tree) -> dict[str, tuple[ast.stmt, str]]:
    """Return the assignment and the docstring of each row in the table of replay rules."""
    (table,) = (module for name, module in tree.modules.items() if name.endswith(REPLAY_RULES))
    rows: dict[str, tuple[ast.stmt, str]] = {}
    for row, following in pairwise([*table.body, ast.Pass()]):
        match row:
            case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
                text = ast.literal_eval(following.value) if isinstance(following, ast.Expr) else ""
                rows[_name_of(target)] = (row, text)
    return rows


def _name_of(node: ast.expr) -> str:
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name
    return ""


def _is_rules(node: ast.expr) -> bool:
    name = _name_of(node)
    return name == "rules" or name.endswith("_rules")


def _is_collection(node: ast.expr | None) -> bool:
    if isinstance(node, ast.Call):
        return _name_of(node.func) == "frozenset"
    return isinstance(node, ast.Tuple | ast.List | ast.Set | ast.Dict)


def _has_bare_number(node: ast.expr) -> bool:
    if isinstance(node, ast.Tuple | ast.List | ast.Set):
        return any(map(_has_bare_number, node.elts))
    return isinstance(node, ast.Constant) and type(node.value) is int


@frozen
class Rule:
    text: str
    violations: Callable[[Tree], Violations]


RULES = {
    "import_cycles": Rule(
        "no two modules import each other, not even in a function or for type checkers", import_cycles
    ),
    "sleeps": Rule("a sleep decides no test: they wait by tests/support/waiting.py", sleeps),
    "missing_f_prefixes": Rule("no part of an f-string lacks its `f`", missing_f_prefixes),
    "address_sets": Rule("no set is ordered by addresses, so that a seed has one simulation", address_sets),
    "unnamed_rules": Rule("a `*_RULES` constant names each behaviour that the replay rules gate", unnamed_rules),
    "stray_rules": Rule("every replay rule is a row of graft/engine/replay_rules.py", stray_rules),
    "unused_rules": Rule("every row of graft/engine/replay_rules.py gates a behaviour", unused_rules),
    "malformed_rules": Rule("a replay rule is `NAME_RULES: Final = VERSION` and one sentence", malformed_rules),
}
