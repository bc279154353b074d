"""Discovery of what a flow needs: its header, or else the lock file or virtual environment of its project."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

import msgspec

from graft.usercode.environments.header import Header, valid_header
from graft.usercode.environments.uv_settings import PROJECT_FILE as PROJECT_FILE
from graft.usercode.environments.uv_settings import SETTINGS_FILE, configures_scripts, redact_credentials

SWITCH: Final = "GRAFT_PYTHON_ENVIRONMENT"
AUTOMATIC: Final = "auto"  # the value of SWITCH with which a member treats declarations as local commands do
LOCK_FILE: Final = "uv.lock"
BUNDLED: Final = ".graft-environment"  # in a bundle, next to the flow: copies of the files that declare its needs
_VENV_NAMES: Final = (".venv", "venv")
_PROJECT_MARKERS: Final = (PROJECT_FILE, "requirements.txt", "setup.py", ".git")


class Declaration(msgspec.Struct, frozen=True):
    """The dependencies of a flow. Invariant: it has a `header`, or else at least one of `has_lock` and `venv`."""

    directory: str  # of the flow file or the project
    header: Header | None = None
    has_lock: bool = False
    venv: str = ""
    bundle: str = ""  # the hash of the bundle, if `directory` is in a temporary copy of one

    @property
    def source(self) -> str:
        if self.header is not None:
            return "the flow's script header"
        return os.path.join("" if self.bundle else self.directory, LOCK_FILE) if self.has_lock else self.venv


def is_switched_off(variables: Mapping[bytes, bytes] = os.environb) -> bool:
    return variables.get(SWITCH.encode(), b"").lower() in (b"off", b"0", b"false", b"no")


def find_declaration(base: Path, file: Path | None) -> Declaration | None:
    """Return the header of the flow `file`, or else the nearest lock file or virtual environment from `base` up."""
    if file == Path(os.devnull):  # a live flow object stays in the interpreter that defined it
        return None
    if file is not None and (header := valid_header(file)) is not None:
        return Declaration(os.path.realpath(file.parent), header)

    base = Path(os.path.realpath(base))
    for directory in _candidate_directories(base):
        has_lock = _is_trusted(directory / LOCK_FILE, base) and os.path.exists(directory / PROJECT_FILE)
        venvs = (directory / name for name in _VENV_NAMES)
        venv = next((str(path) for path in venvs if _is_trusted(path / "pyvenv.cfg", base)), "")
        if has_lock or venv:
            return Declaration(str(directory), has_lock=has_lock, venv=venv)
    return None


def _candidate_directories(base: Path) -> Iterator[Path]:
    """Yield `base`, and then its parents that look like projects, up to the root of the repository."""
    for directory in (base, *base.parents):
        if directory != base:
            # An environment in the home directory is the user's, and says nothing about one flow.
            if str(directory) == os.path.expanduser("~"):
                return
            if not any(os.path.exists(directory / name) for name in _PROJECT_MARKERS):
                continue
        # The examples in Graft's own checkout do not need its development environment.
        if directory == Path(__file__).resolve().parents[3]:
            return
        yield directory
        if os.path.exists(directory / ".git"):
            return


def find_uv_settings(declaration: Declaration) -> Path | None:
    """Return the nearest file with uv settings for the flow's header, if it has one."""
    base = Path(declaration.directory)
    directories = (base / BUNDLED, base, *base.parents) if declaration.header is not None else ()
    files = (directory / name for directory in directories for name in (SETTINGS_FILE, PROJECT_FILE))
    return next((file for file in files if _is_trusted(file, base) and configures_scripts(file)), None)


def _uploaded_uv_settings(declaration: Declaration) -> list[Path]:
    """Return the file of `find_uv_settings` for use on other machines, unless it has credentials."""
    file = find_uv_settings(declaration)
    return [] if file is None or redact_credentials(file) else [file]


def redacted_uv_settings(declaration: Declaration | None, base: Path, top: Path) -> dict[str, bytes]:
    """Return what replaces a file with credentials in a bundle, by name, so that members still use its index."""
    if declaration and (file := find_uv_settings(declaration)) and (content := redact_credentials(file)):
        return {_location_in_bundle(file, base, top).relative_to(top).as_posix(): content}
    return {}


def _location_in_bundle(file: Path, base: Path, top: Path) -> Path:
    return file if file.is_relative_to(top) else base / BUNDLED / file.name


def _is_trusted(file: Path, base: Path) -> bool:
    """Return whether `file` exists, and was not left in a shared parent such as /tmp by another user."""
    try:
        return file.stat().st_uid in (0, os.geteuid(), base.stat().st_uid)
    except OSError:
        return False


def files_for_bundle(base: Path, file: Path | None, top: Path) -> dict[Path, Path]:
    """Return the files that a bundle rooted at `top` needs for `find_in_bundle`, by their location in it."""
    declaration = None if is_switched_off() else find_declaration(base, file)
    if declaration is None:
        return {}
    if declaration.header is not None and file is not None:
        copies = {_location_in_bundle(path, base, top): path for path in _uploaded_uv_settings(declaration)}
        return copies | {base / BUNDLED / ("header.py" if file.suffix == ".py" else "header.toml"): file}
    project = Path(declaration.directory)
    target = project if project.is_relative_to(top) else base / BUNDLED
    return {target / name: project / name for name in (PROJECT_FILE, LOCK_FILE) if declaration.has_lock}


def find_in_bundle(top: Path, base: Path, bundle: str) -> Declaration | None:
    """Return the declaration for the flow in `base`, within a bundle that is unpacked at `top`."""
    for name in ("header.py", "header.toml"):
        if (header := valid_header(base / BUNDLED / name)) is not None:
            return Declaration(str(base), header, bundle=bundle)
    for directory in (base / BUNDLED, base, *(parent for parent in base.parents if parent.is_relative_to(top))):
        if all(os.path.isfile(directory / name) for name in (LOCK_FILE, PROJECT_FILE)):
            return Declaration(str(directory), has_lock=True, bundle=bundle)
    return None
