"""Comparison of installed packages with requirements. It reads metadata, and starts no interpreter."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from graft.errors import UsageError
from graft.usercode.environments.declarations import BUNDLED, LOCK_FILE
from graft.usercode.environments.header import Header

DISTRIBUTION: Final = "graft-flow"
OWN_NAMES: Final = (DISTRIBUTION, "graft")  # never installed from an index: the running Graft is linked instead
_INSTALLERS: Final = ("pip", "setuptools", "wheel", "uv")

Versions = dict[str, str]


class Unsatisfied(Exception):
    """A requirement that an installation does not meet."""


def canonical(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


class Installation:
    """A Python version, and the packages in some directories. The first directory that has a package wins."""

    def __init__(self, python: str, directories: Iterable[str]) -> None:
        self.python, self.directories = python, list(directories)
        self.minor = ".".join(python.split(".")[:2])
        self._versions: Versions = {}
        self._metadata: dict[str, str] = {}
        for directory in reversed(self.directories):
            with suppress(OSError):
                for entry in os.listdir(directory):
                    if entry.endswith((".dist-info", ".egg-info")) and "-" in (stem := entry.rpartition(".")[0]):
                        name, version, *_ = stem.split("-")
                        self._versions[canonical(name)] = version
                        self._metadata[canonical(name)] = os.path.join(directory, entry)

    @classmethod
    def current(cls) -> Installation:
        return cls(".".join(map(str, sys.version_info[:3])), sys.path)

    @classmethod
    def of_venv(cls, venv: Path) -> Installation:
        """Inspect a virtual environment. Raises Unsatisfied if it is broken."""
        with suppress(OSError):
            config = (venv / "pyvenv.cfg").read_text(errors="replace")
            version = re.search(r"(?m)^version(?:_info)?\s*=\s*((\d+\.\d+)(\.\d+)?)", config)
            if version and (venv / "bin/python").exists():
                return cls(version[1], map(str, venv.glob(f"lib/*{version[2]}*/site-packages")))
        raise Unsatisfied(f"{venv} has no working interpreter")

    @property
    def packages(self) -> Versions:
        return {name: version for name, version in self._versions.items() if name not in OWN_NAMES + _INSTALLERS}

    def match_header(self, header: Header) -> Versions:
        """Return the versions of the header's dependencies, and of theirs. Raises Unsatisfied."""
        from importlib.metadata import Distribution

        from packaging.requirements import Requirement

        self.check_python(header.requires_python)
        pending, visited = [(text, "") for text in header.dependencies], set[tuple[str, str]]()
        for text, parent_extra in pending:
            requirement = Requirement(text)
            name = canonical(requirement.name)
            if name in OWN_NAMES or not self._applies(str(requirement.marker or ""), parent_extra):
                continue
            if name not in self._versions or not requirement.specifier.contains(self._versions[name], prereleases=True):
                raise self._unsatisfied(name, str(requirement.specifier))
            for extra in ("", *requirement.extras):
                if (name, extra) not in visited:
                    visited.add((name, extra))
                    pending += [(child, extra) for child in Distribution.at(self._metadata[name]).requires or ()]
        return {name: self._versions[name] for name, _ in visited}

    def match_lock(self, project: Path) -> Versions:
        """Return the locked versions, without dependency groups. Raises Unsatisfied and UsageError."""
        lock = read_lock(project)
        self.check_python(lock.get("requires-python", ""))
        packages = lock["package"]
        members = lock.get("manifest", {}).get("members", ())
        # A lock also lists groups and other platforms, so only what the project's own packages reach is required.
        pending = [{"name": row["name"]} for row in packages if row["name"] in members or "." in row["source"].values()]
        versions = Versions()
        visited = set[tuple[str, str]]()
        for edge in pending:  # It grows during the loop.
            name = edge["name"]
            if name in OWN_NAMES or not self._applies(edge.get("marker", "")):
                continue
            for row in packages:
                if row["name"] != name or edge.get("version") not in (None, row.get("version")):
                    continue
                # A virtual project is never installed, and a bundle's copy of a lock lacks the project's source.
                if "virtual" not in row["source"] and not (project.name == BUNDLED and "." in row["source"].values()):
                    versions[name] = self._require(name, row.get("version"))
                for extra in ("", *edge.get("extra", ())):
                    if (name, extra) not in visited:
                        visited.add((name, extra))
                        optional = row.get("optional-dependencies", {})
                        pending += optional.get(extra, ()) if extra else row.get("dependencies", ())
        return versions

    def match_installation(self, other: Installation) -> Versions:
        """Return the packages of `other` if all are installed here too. Raises Unsatisfied."""
        self.check_python(f"=={other.minor}.*")
        for name in other.packages:
            if self._origin(name) != other._origin(name):  # such as editable installs of two checkouts
                raise Unsatisfied(f"{name} is not installed from the same source")
        return {name: self._require(name, version) for name, version in other.packages.items()}

    def check_python(self, specifiers: str) -> None:
        from packaging.specifiers import SpecifierSet

        if not SpecifierSet(specifiers).contains(self.python, prereleases=True):
            raise Unsatisfied(f"Python {specifiers} is required, not {self.python}")

    def _origin(self, name: str) -> bytes:
        try:
            return Path(self._metadata[name], "direct_url.json").read_bytes()
        except KeyError, OSError:
            return b""

    def _require(self, name: str, version: str | None) -> str:
        if name not in self._versions or version not in (None, self._versions[name]):
            raise self._unsatisfied(name, f"=={version}" if version else "")
        return self._versions[name]

    def _unsatisfied(self, name: str, specifiers: str) -> Unsatisfied:
        return Unsatisfied(f"{name}{specifiers} is required, but {self._versions.get(name, 'no version')} is installed")

    def _applies(self, marker: str, extra: str = "") -> bool:
        from packaging.markers import Marker

        values = {"extra": extra, "python_version": self.minor, "python_full_version": self.python}
        return not marker or Marker(marker).evaluate(values)


def read_lock(project: Path) -> dict[str, Any]:
    """Parse a project's lock file. Raises UsageError."""
    from graft.utilities.toml_parser import parse_toml

    try:
        lock: dict[str, Any] = {"package": []} | parse_toml((project / LOCK_FILE).read_text("utf-8"))
        if not all(isinstance(row["name"], str) and isinstance(row["source"], dict) for row in lock["package"]):
            raise ValueError("a package is malformed")
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise UsageError(f"cannot read {project / LOCK_FILE}: {error}", hint="recreate it with `uv lock`") from None
    return lock
