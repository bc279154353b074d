"""The working trees that a flow can import from, besides its own directory. Graft's own checkout does not count."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from urllib.parse import unquote

from graft.errors import UsageError
from graft.usercode.environments.declarations import Declaration
from graft.usercode.environments.installed import OWN_NAMES, Installation, Unsatisfied, read_lock
from graft.usercode.source_tracking import is_project_code


def imported_trees(declaration: Declaration | None) -> list[Path]:
    """Return the directories in PYTHONPATH, and then those of editable installs."""
    installation = Installation.current()
    if declaration is not None and declaration.venv:
        with suppress(Unsatisfied):
            installation = Installation.of_venv(Path(declaration.venv))
    sites = [Path(entry) for entry in installation.directories if entry.endswith(("site-packages", "dist-packages"))]
    entries = [Path(entry) for entry in os.environ.get("PYTHONPATH", "").split(os.pathsep) if entry]
    return _user_directories([*entries, *(tree for site in sites for tree in _editable_trees(site))])


def locked_trees(declaration: Declaration | None) -> list[Path]:
    """Return the directories of the local packages in a project's lock file."""
    if declaration is not None and declaration.has_lock:
        project = Path(declaration.directory)
        with suppress(UsageError):  # it is reported when the environment is selected
            sources = [row["source"] for row in read_lock(project)["package"] if row["name"] not in OWN_NAMES]
            paths = (source.get("editable") or source.get("directory") for source in sources)
            return _user_directories(project / path for path in paths if isinstance(path, str))
    return []


def _editable_trees(site: Path) -> Iterator[Path]:
    listed: list[Path] = []
    for file in sorted(site.glob("*.pth")):
        with suppress(OSError):
            lines = map(str.strip, os.fsdecode(file.read_bytes()).splitlines())
            listed += (site / line for line in lines if line and not line.startswith(("#", "import ")))
    yield from listed
    for file in sorted(site.glob("*.dist-info/direct_url.json")):
        with suppress(OSError, ValueError, LookupError, TypeError):
            origin = json.loads(file.read_bytes())
            project = Path(unquote(origin["url"].removeprefix("file://")))
            if origin["dir_info"]["editable"] and not any(path.is_relative_to(project) for path in listed):
                yield project  # it uses an import hook, as setuptools does for a flat layout


def _user_directories(paths: Iterable[Path]) -> list[Path]:
    directories = dict.fromkeys(Path(os.path.realpath(path)) for path in paths if os.path.isdir(path))
    return [
        directory
        for directory in directories
        if is_project_code(str(directory))
        and not any(os.path.exists(directory / name / "__init__.py") for name in ("graft", "graft_dsl"))
    ]
