"""The choice of an interpreter for a flow: this one if it has what the flow declares, or else a built one.

A failed build is an error, and so is a script header that cannot be satisfied. A flow that merely lies in a project may
not need its packages, so where nothing can be built, it uses this interpreter with a warning.
"""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from graft.errors import UsageError
from graft.usercode.environments.declarations import SWITCH, Declaration
from graft.usercode.environments.installed import OWN_NAMES, Installation, Unsatisfied, Versions, canonical

ACTIVE: Final = "GRAFT_ACTIVE_ENVIRONMENT"  # the `PythonEnvironment` that this command was restarted in, as JSON
DISABLED_HINT: Final = "set `resources.build_environments = true` on the members, or install the packages there"
OFF_HINT: Final = f"to use the packages that are installed with Graft instead, set {SWITCH}=off"


class PythonEnvironment(msgspec.Struct, frozen=True):
    """Where a flow's steps run. The default value changes nothing."""

    interpreter: str = ""  # for Python steps; empty: the one that made the selection
    programs: str = ""  # the directory with the `python` for commands
    digest: str = ""  # of the Python version and the packages, for cache keys
    warning: str = ""
    declaration: str = ""  # identifies what it was built for

    def activate(self, variables: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
        """Return `variables` as the `activate` script would leave them, unless `python` is already the right one."""
        programs, path = os.fsencode(self.programs), variables.get(b"PATH", os.defpath.encode())
        if not programs or os.path.dirname(shutil.which(b"python3", path=os.fsdecode(path)) or b"") == programs:
            return dict(variables)
        prefix = os.path.dirname(programs)
        venv = {b"VIRTUAL_ENV": prefix} if os.path.exists(prefix + b"/pyvenv.cfg") else {}
        return {**variables, b"PATH": programs + b":" + path, **venv}


def select_environment(
    declaration: Declaration, notify: Callable[[str], None] = lambda _: None, *, may_build: bool = True
) -> PythonEnvironment:
    """Return the environment for a flow, building it if necessary. This blocks. Raises UsageError."""
    try:
        return current_environment(declaration)
    except Unsatisfied as error:
        problem, hint = f"{sys.executable} does not satisfy {declaration.source}: {error}", DISABLED_HINT
    if may_build:
        try:
            return replace(_built_environment(declaration, notify), declaration=ascii(declaration))
        except Unsatisfied as error:
            hint = f"no environment can be built: {error}\n{OFF_HINT}"
        except OSError as error:
            raise UsageError(f"cannot build the Python environment for {declaration.source}", hint=str(error)) from None
        except UsageError as error:
            raise UsageError(error.message, hint=f"{error.hint}\n{OFF_HINT}" if error.hint else OFF_HINT) from None
    if declaration.header is not None:
        raise UsageError(problem, hint=hint)
    return PythonEnvironment(warning="\n  ".join([f"{problem}; using it anyway", *hint.splitlines()]))


def current_environment(declaration: Declaration) -> PythonEnvironment:
    """Return this interpreter's environment, or raise Unsatisfied. Raises UsageError for a malformed lock file."""
    active = msgspec.json.decode(os.environ.get(ACTIVE, "{}"), type=PythonEnvironment)
    if (active.interpreter, active.declaration) == (sys.executable, ascii(declaration)):
        return replace(active, interpreter="")
    current, venv = Installation.current(), declaration.venv
    if venv and os.path.realpath(venv) == os.path.realpath(sys.prefix):
        versions = Installation.of_venv(Path(venv)).packages
    elif _has_custom_sources(declaration):
        raise Unsatisfied("it selects packages by URL or with `[tool.uv]`")
    else:
        versions = _match(current, declaration)
        if venv and declaration.has_lock and _is_usable_venv(declaration):  # it may have extras and groups, too
            versions = current.match_installation(Installation.of_venv(Path(venv)))
    return PythonEnvironment("", os.path.dirname(sys.executable), _digest(current, versions))


def _built_environment(declaration: Declaration, notify: Callable[[str], None]) -> PythonEnvironment:
    from graft.usercode.environments.builder import build_environment, build_inputs

    if declaration.has_lock and not _is_usable_venv(declaration):
        declaration = replace(declaration, venv="")
    directory = build_environment(declaration, notify)
    prefix = Path(declaration.venv or directory)
    installation = Installation.of_venv(prefix)
    # A version does not identify a package from Git or from a local path.
    has_sources = not declaration.venv and (declaration.has_lock or _has_custom_sources(declaration))
    digest = _digest(installation, installation.packages, build_inputs(declaration) if has_sources else None)
    return PythonEnvironment(str(directory / "bin/python"), str(prefix / "bin"), digest)


def _is_usable_venv(declaration: Declaration) -> bool:
    if declaration.venv:
        with suppress(Unsatisfied):
            _match(Installation.of_venv(Path(declaration.venv)), declaration)
            return True
    return False


def _match(installation: Installation, declaration: Declaration) -> Versions:
    try:
        if declaration.header is not None:
            return installation.match_header(declaration.header)
        if declaration.has_lock:
            return installation.match_lock(Path(declaration.directory))
        return installation.match_installation(Installation.of_venv(Path(declaration.venv)))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise Unsatisfied(f"package metadata is malformed: {error}") from None


def _has_custom_sources(declaration: Declaration) -> bool:
    if declaration.header is None:
        return False
    from packaging.requirements import Requirement

    settings = declaration.header.tool.get("uv", {})
    by_url = (required.name for required in map(Requirement, declaration.header.dependencies) if required.url)
    names = (*by_url, *settings.get("sources", ()))
    restricts_versions = settings.keys() & {"exclude-newer", "constraint-dependencies", "override-dependencies"}
    return bool(restricts_versions) or any(canonical(name) not in OWN_NAMES for name in names)


def _digest(installation: Installation, versions: Versions, sources: object = None) -> str:
    return sha256(ascii([installation.minor, sorted(versions.items()), sources]).encode()).hexdigest()[:32]
