"""The modules of Django tasks that an app's default release covers.

A parked run waits for another release, so the digest must change with the tasks. They are imported on demand, and what
a process has imported differs between a web server and a worker. So this reads the files with the conventional names,
without importing them.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from django.apps import apps


class TaskModules:
    """The module that has an app, and those named `tasks` or in `discover`: next to it, or in installed applications.

    Attributes:
        digests: The digest of each of their files.
    """

    def __init__(self, app_module: str, discovered: Sequence[str]) -> None:
        # Each path is that of a package, or that of a module without its suffix.
        paths: dict[str, Path] = {}
        packages = {f"{config.name}.": Path(config.path) for config in apps.get_app_configs()}
        if file := getattr(sys.modules.get(app_module), "__file__", None):
            package = sys.modules[app_module].__package__
            packages[f"{package}." if package else ""] = Path(file).parent
        for prefix, directory in packages.items():
            for name in ("tasks", *discovered):
                paths[prefix + name] = directory.joinpath(*name.split("."))
        self._prefixes = tuple(f"{module}." for module in paths)
        self._app_module = app_module
        if file:
            paths[app_module] = Path(file).with_suffix("")
        self.digests = {digest for module, path in paths.items() for digest in _file_digests(module, path)}

    def covers(self, path: str) -> bool:
        """Return whether a task, given by its dotted path, is in one of the modules or would be if it existed."""
        return path.startswith(self._prefixes) or path.rpartition(".")[0] == self._app_module


def _file_digests(module: str, path: Path) -> Iterator[bytes]:
    """Yield a digest for each file of a module or a package. It includes the name, since that is part of a task's."""
    for file in (path.with_suffix(".py"), *path.rglob("*.py")):
        with suppress(OSError):
            name = f"{module}:{file.relative_to(path.parent).as_posix()}\n"
            yield hashlib.sha256(name.encode() + file.read_bytes()).digest()
