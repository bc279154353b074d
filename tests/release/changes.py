"""The digests of the working tree's files, and the tests that a change affects. `affected.toml` has the rules.

Imports are followed only among the tests. Nearly every test imports nearly all of Graft, so following the product's
imports would select everything.
"""

from __future__ import annotations

import hashlib
import os
import re
import subprocess
import tomllib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import cached_property
from pathlib import Path, PurePosixPath

EVERYTHING = "."
RULES = "tests/release/affected.toml"
STAGES = "tests/release/stages.py"
DOTTED_NAME = re.compile(r"\btests(?:\.\w+)+")  # This also finds `python -m tests.name` and programs in strings.
FROM_IMPORT = re.compile(r"\bfrom (tests[\w.]*) import (\([^)]*\)|.*)")


def is_within(path: str, directories: Iterable[str]) -> bool:
    """Return whether `path` is one of `directories`, or below one."""
    return any(directory in (EVERYTHING, path) or path.startswith(f"{directory}/") for directory in directories)


class Tree:
    """The files that git does not ignore, committed or not, as they are now."""

    def __init__(self, root: Path) -> None:
        self._root = root
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        paths = os.fsdecode(subprocess.check_output(command, cwd=root)).split("\0")
        self.digests = {path: _digest(root / path) for path in sorted(paths) if (root / path).is_file()}
        self._rules = tomllib.loads((root / RULES).read_text())["rule"]

    def list_changes(self, earlier: dict[str, str]) -> set[str]:
        """Return the files that were added, edited or deleted since the tree had the `earlier` digests."""
        return {path for path, _ in earlier.items() ^ self.digests.items()}

    def list_affected(self, changed: Iterable[str]) -> set[str]:
        """Return the changed files, and the files and directories that they affect."""
        affected = set(changed)
        pending = list(affected)
        while pending:
            for path in set(self._list_directly_affected(pending.pop())) - affected:
                affected.add(path)
                if path in self.digests:
                    pending.append(path)
        return affected

    def _list_directly_affected(self, path: str) -> Iterator[str]:
        declared = [other for rule in self._rules if is_within(path, rule["changed"]) for other in rule["also_run"]]
        yield from declared
        match PurePosixPath(path).parts:
            case ("tests", directory, _, *_):
                yield from self._list_dependents(path, f"tests/{directory}")
            case ("graft", name, *_) if (self._root / "tests" / name.removesuffix(".py")).is_dir():
                yield f"tests/{name.removesuffix('.py')}"
            case ("docs", *_) if not path.endswith(".md"):
                yield "docs"
            case _ if not declared:
                yield EVERYTHING

    def _list_dependents(self, path: str, directory: str) -> Iterator[str]:
        """Yield what depends on a file in a directory of tests."""
        importers = self._importers[_module_name(path)]
        yield from importers
        if _is_test_file(path):
            return
        yield directory
        if not importers and not path.endswith(("/conftest.py", "/README.md")):
            # This is data or a script, which any helper in the directory may open on behalf of other directories.
            for other in self.digests:
                if is_within(other, [directory]) and not _is_test_file(other):
                    yield from self._importers[_module_name(other)]

    @cached_property
    def _importers(self) -> defaultdict[str, set[str]]:
        """The files that import each module or package of the tests."""
        importers = defaultdict(set)
        for path in self.digests:
            # The stages name the programs that they run, but a change to one of those does not affect them all.
            if path.endswith(".py") and is_within(path, ["tests", "docs", "fuzz"]) and path != STAGES:
                for module in _find_imports((self._root / path).read_text(errors="replace")):
                    if module != _module_name(path):
                        importers[module].add(path)
        return importers


def _find_imports(source: str) -> Iterator[str]:
    names = DOTTED_NAME.findall(source)
    for package, members in FROM_IMPORT.findall(source):
        names += [f"{package}.{member}" for member in re.findall(r"\w+", members)]
    for name in names:
        # Importing a module also imports the packages above it.
        while "." in name:
            yield name
            name = name.rpartition(".")[0]


def _module_name(path: str) -> str:
    return path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def _is_test_file(path: str) -> bool:
    return PurePosixPath(path).match("test_*.py")


def _digest(file: Path) -> str:
    executable = "x" if os.access(file, os.X_OK) else "-"
    return hashlib.sha256(file.read_bytes()).hexdigest()[:16] + executable
