"""Construction of a virtual environment with a flow's dependencies and the running Graft.

Imports resolve in this order: Graft (symbolic links), the flow's packages, then Graft's dependencies. Those are
borrowed from this interpreter if the Python versions match, and installed otherwise. A project's own virtual
environment is only referenced, by a `.pth` file.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable
from hashlib import sha256
from importlib.metadata import distribution
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

from packaging.requirements import Requirement

from graft.errors import UsageError
from graft.usercode.environments.declarations import BUNDLED, PROJECT_FILE, SWITCH, Declaration, find_uv_settings
from graft.usercode.environments.header import Header
from graft.usercode.environments.installed import (
    DISTRIBUTION,
    OWN_NAMES,
    Installation,
    Unsatisfied,
    canonical,
    read_lock,
)
from graft.usercode.environments.store import HOLD_WHILE_RUNNING, get_or_build
from graft.usercode.environments.uv_settings import is_discovery_disabled, merge_settings, read_settings

MAX_ERROR_LINES: Final = 15
BYPASS_HINT: Final = f"to skip the build, set {SWITCH}=off"
_PATH_KEYS: Final = ("path", "find-links", "url", "index-url", "extra-index-url")
_OVERRIDDEN: Final = ("VIRTUAL_ENV", "UV_PYTHON", "UV_PROJECT", "UV_FROZEN", "UV_LOCKED", "UV_SYSTEM_PYTHON")


def build_environment(declaration: Declaration, notify: Callable[[str], None]) -> Path:
    """Return a cached or new environment. With `declaration.venv`, it has the packages of that environment.

    Raises Unsatisfied if uv is missing or Graft cannot run with these dependencies, and UsageError if uv fails.
    """

    def build(directory: Path, lock: int) -> None:
        _Builder(declaration, directory, lock, notify).build()

    graft = [sys.prefix, sys.version, _own_packages(), _own_sites(), _own_requirements()]
    return get_or_build(sha256(ascii([graft, build_inputs(declaration)]).encode()).hexdigest()[:32], build)


def build_inputs(declaration: Declaration) -> list[object]:
    """Return everything that determines an environment's packages. Flows with equal inputs share one."""
    directory, header = Path(declaration.directory), declaration.header
    if declaration.venv:
        return [declaration.venv, Path(declaration.venv, "pyvenv.cfg").read_bytes()]
    if header is None:
        lock = read_lock(directory)
        is_local = any(row["source"].keys() & {"editable", "directory"} for row in lock["package"])
        location = BUNDLED if directory.name == BUNDLED else declaration.bundle or directory
        return [lock, is_local and location, _pinned_python(directory)]
    paths = [Path(unquote(path)) for text in header.dependencies for path in re.findall(r"file://([^\s#]+)", text)]
    _header_settings(declaration, header, paths)
    settings = merge_settings(header.tool.get("uv", {}), _project_settings(declaration)[0])  # the same in every copy
    local = [declaration.bundle or (path, _modified_at(path)) for path in paths]
    return [sorted(header.dependencies), header.requires_python, settings, local]


def _project_settings(declaration: Declaration) -> tuple[dict[str, Any], Path]:
    """Return the uv settings that a header inherits, and the directory to which their paths are relative."""
    file = None if is_discovery_disabled() else find_uv_settings(declaration)
    return (read_settings(file), file.parent) if file else ({}, Path())


def _header_settings(declaration: Declaration, header: Header, paths: list[Path]) -> dict[str, Any]:
    """Return the header's and the project's uv settings with absolute paths, and append those to `paths`."""
    own = _with_absolute_paths(header.tool.get("uv", {}), Path(declaration.directory), paths)
    return merge_settings(own, _with_absolute_paths(*_project_settings(declaration), paths))


def _modified_at(path: Path) -> int:
    file = path / PROJECT_FILE if path.is_dir() else path
    return file.stat().st_mtime_ns if file.exists() else 0


class _Builder:
    def __init__(self, declaration: Declaration, directory: Path, lock: int, notify: Callable[[str], None]) -> None:
        self._declaration, self._directory, self._lock, self._notify = declaration, directory, lock, notify
        self._python = directory / "bin/python"
        self._supported = distribution(DISTRIBUTION).metadata["Requires-Python"]
        self._has_notified = False

    def build(self) -> None:
        declaration, sites = self._declaration, []
        if declaration.venv:
            sites = self._create_overlay(Path(declaration.venv))
        elif declaration.header is not None:
            self._create(declaration.header.requires_python)
            (self._directory / PROJECT_FILE).write_text(self._project_text(declaration.header), "utf-8")
            self._sync(self._directory)
        else:
            project = Path(declaration.directory)
            self._create(read_lock(project).get("requires-python", ""), _pinned_python(project))
            self._sync(project, "--frozen", "--no-install-project" if project.name == BUNDLED else "--all-packages")
        self._add_graft(sites)

    def _create_overlay(self, venv: Path) -> list[str]:
        installation = Installation.of_venv(venv)
        installation.check_python(self._supported)
        inherits = b"include-system-site-packages = true" in (venv / "pyvenv.cfg").read_bytes()
        options = ["--without-pip", *["--system-site-packages"] * inherits]
        if problem := self._run(venv / "bin/python", "-IB", "-m", "venv", *options, self._directory):
            raise Unsatisfied(problem)
        return installation.directories

    def _create(self, *specifiers: str) -> None:
        request = ",".join(filter(None, (*specifiers, self._supported)))
        if not any(_allows(request, f"3.{minor}.{patch}") for minor in range(11, 20) for patch in range(40)):
            raise Unsatisfied(f"Graft requires Python {self._supported}, not {','.join(filter(None, specifiers))}")
        python = sys.executable if _allows(request, Installation.current().python) else request
        self._uv("venv", "--no-project", f"--python={python}", self._directory)

    def _project_text(self, header: Header) -> str:
        """Translate a header to a project. `uv sync --script` would fetch Graft, and cannot read a TOML flow."""
        project = {
            "name": "graft-flow-environment",
            "version": "0",
            "requires-python": f"=={Installation.of_venv(self._directory).python}.*",
            "dependencies": [
                text for text in header.dependencies if canonical(Requirement(text).name) not in OWN_NAMES
            ],
        }
        settings = _header_settings(self._declaration, header, [])
        never = [f"{name}; sys_platform == 'never'" for name in OWN_NAMES]  # a plugin may depend on Graft
        settings["override-dependencies"] = [*settings.get("override-dependencies", ()), *never]
        settings["environments"] = [f"sys_platform == '{sys.platform}'"]
        sources = settings.get("sources", {}).items()
        settings["sources"] = {name: source for name, source in sources if canonical(name) not in OWN_NAMES}
        return f"project = {_toml(project)}\ntool.uv = {_toml(settings | {'workspace': {}})}\n"

    def _sync(self, project: Path, *options: str) -> None:
        flags = ["--no-default-groups", *(f"--no-install-package={name}" for name in OWN_NAMES)]
        if self._declaration.bundle:  # its copy is deleted with the run
            flags.append("--no-editable")
        self._uv("sync", f"--project={project}", f"--python={self._python}", *flags, *options)

    def _add_graft(self, sites: list[str]) -> None:
        installation = Installation.of_venv(self._directory)
        packages = Path(installation.directories[0])
        if packages.parent.name == Path(sysconfig.get_path("stdlib")).name:  # such as python3.13t: the same ABI
            sites += _own_sites()
        else:
            sites.append(str(self._directory / "graft-runtime/site-packages"))
            self._uv("pip", "install", f"--python={self._python}", f"--target={sites[-1]}", *_own_requirements())
        for path in _own_packages():
            (packages / path.name).symlink_to(path)
        lines = [HOLD_WHILE_RUNNING, *(f"import site; site.addsitedir({site!a})" for site in sites)]
        (packages / "zz-graft.pth").write_text("\n".join(lines) + "\n")  # after those of editable packages
        if problem := self._run(self._python, "-P", "-c", "import graft.worker.hosts.loop, graft.usercode.structuring"):
            raise Unsatisfied(f"Graft cannot be imported with these packages: {problem.splitlines()[-1]}")

    def _uv(self, *arguments: str | Path) -> None:
        program, source = _find_uv(), self._declaration.source
        if not self._has_notified:
            self._has_notified = True
            self._notify(f"building the Python environment for {source}")
        if problem := self._run(program, "--quiet", "--color=never", *arguments):
            hint = problem if self._declaration.bundle else f"{problem}\n{BYPASS_HINT}"
            raise UsageError(f"uv cannot build the Python environment for {source}", hint=hint)

    def _run(self, *command: str | Path) -> str:
        """Run a program, and return the end of its output if it fails."""
        variables = {name: value for name, value in os.environ.items() if name not in _OVERRIDDEN}
        result = subprocess.run(
            command,
            env=variables | {"UV_PROJECT_ENVIRONMENT": str(self._directory)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            pass_fds=(self._lock,),
        )
        lines = result.stderr.decode(errors="replace").strip().splitlines()[-MAX_ERROR_LINES:]
        return "\n".join(lines or [f"{command[0]} exited with {result.returncode}"]) if result.returncode else ""


def _allows(specifiers: str, python: str) -> bool:
    return Requirement(f"python{specifiers}").specifier.contains(python, prereleases=True)


def _pinned_python(project: Path) -> str:
    file = project / ".python-version"
    version = re.search(rb"(?m)^3\.\d+", file.read_bytes()) if file.is_file() else None
    return f"=={version[0].decode()}.*" if version else ""


def _find_uv() -> str:
    program = shutil.which("uv") or shutil.which("uv", path=sysconfig.get_path("scripts"))
    if program is None:
        raise Unsatisfied("uv is not installed (put it on PATH, or install Graft's `environments` extra)")
    return program


def _own_packages() -> list[Path]:
    specs = map(find_spec, ("graft", "graft_dsl"))
    metadata = [path for site in _own_sites() for path in Path(site).glob("graft_flow-*.dist-info")]
    return [*(Path(spec.origin).resolve().parent for spec in specs if spec and spec.origin), *metadata[:1]]


def _own_sites() -> list[str]:
    return [entry for entry in sys.path if entry.endswith(("site-packages", "dist-packages"))]


def _own_requirements() -> list[str]:
    return [text for text in distribution(DISTRIBUTION).requires or () if "extra ==" not in text]


def _with_absolute_paths(value: Any, base: Path, paths: list[Path], key: str = "") -> Any:
    """Resolve the local paths in uv's settings against `base`, and append them to `paths`."""
    if isinstance(value, dict):
        is_tree = isinstance(value.get("path"), str) and (base / value["path"]).is_dir()
        defaults = {"editable": True} if is_tree else {}  # a copy would go stale
        return defaults | {name: _with_absolute_paths(item, base, paths, name) for name, item in value.items()}
    if isinstance(value, list):
        return [_with_absolute_paths(item, base, paths, key) for item in value]
    if key in _PATH_KEYS and isinstance(value, str) and "://" not in value:
        paths.append(base / value)
        return str(paths[-1])
    return value


def _toml(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_toml(key)} = {_toml(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_toml, value)) + "]"
    return json.dumps(value, ensure_ascii=False, default=str)
