"""The projects of the field tests, as data. README.md describes the keys of `projects/NAME.toml`.

A project's files are strings in its definition, so that this repository's pytest and linters do not pick them up.
"""

from __future__ import annotations

import tomllib
from pathlib import Path

import msgspec

DEFINITIONS = Path(__file__).with_name("projects")
NAMES = sorted(path.stem for path in DEFINITIONS.glob("*.toml"))


class Action(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Something that the user does between two runs."""

    affects: list[str]
    run: str = ""
    install: str = ""
    env: dict[str, str] = {}
    useful_warnings: list[str] = []


class Project(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A source tree with a flow, the tools that it needs, and the changes that its user makes."""

    name: str
    files: dict[str, str]
    branch: str
    inspect: str
    actions: dict[str, Action]
    conda: list[str] = []
    env: dict[str, str] = {}
    install: str = ""
    setup: str = ""
    is_worktree: bool = False
    is_slow: bool = False

    @property
    def commands(self) -> dict[str, str]:
        """The command of each step. Every flow is a chain, which lists its steps in order."""
        nodes = tomllib.loads(self.files["flow.toml"])["nodes"]
        return {name: node["run"] for name, node in nodes.items()}

    @property
    def outputs(self) -> list[str]:
        """The steps whose standard output is an output of the flow, under the same name."""
        return list(tomllib.loads(self.files["flow.toml"]).get("outputs", {}))


def load_project(name: str) -> Project:
    return msgspec.convert(_read_definition(name) | {"name": name}, Project)


def _read_definition(name: str) -> dict[str, object]:
    definition = tomllib.loads((DEFINITIONS / f"{name}.toml").read_text())
    if base := definition.pop("extends", None):
        return _read_definition(base) | definition
    return definition
