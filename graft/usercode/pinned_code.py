"""Pinned code: copies of the modules of a local run of an async flow, so that edits do not affect it.

The run's base names a digest of the modules and the bundle that holds them (`graft.usercode.environments.flow_base`).
So the plan does not change with the code, an upgrade replaces both in one command, and the code is backed up, encrypted
and removed like any other bundle. The bundle has these files::

    modules    all modules, compressed together: a file for each would cost a large project thousands of disk syncs
    tasks/     the flow's by-value tasks, in case its directory loses them

Before cluster version 13 there is no bundle. Each module is a file in `.graft-tasks`, and a *manifest* lists them.

A pinned module keeps its `__file__`, so it finds the data files next to it. That rules out running from a copy of the
directory. A process has one module of each name, so it serves one version (`graft.dispatch.python_environments`).
"""

from __future__ import annotations

import linecache
import os
import sys
import zlib
from collections.abc import Iterable, Mapping
from contextlib import suppress
from hashlib import sha256
from importlib.util import decode_source
from pathlib import Path
from typing import Final

import msgspec

from graft.usercode.by_value.files import DIGEST_LENGTH, manifest_file, task_copies, write_file
from graft.usercode.importer import TargetProblem
from graft.usercode.loaded_modules import unload_files
from graft.usercode.source_tracking import UPGRADE_HINT, modules_in, pin_key, pin_sources, pinned_sources

MODULES_FILE: Final = "modules"
TASKS_DIRECTORY: Final = "tasks"

_current = b""  # the version of `pinned_sources`
_current_copy = b""  # the unpacked bundle whose tasks were last added to `task_copies`


def _digest(content: bytes) -> str:
    return sha256(content).hexdigest()[:DIGEST_LENGTH]


def _relative_name(module: Path, base: Path) -> bytes:
    return os.fsencode(os.path.relpath(pin_key(str(module)), base))


def _original_path(name: bytes, base: Path) -> Path:
    return Path(os.path.normpath(base / os.fsdecode(name)))


def pack_modules(base: Path, sources: Mapping[Path, bytes]) -> tuple[str, bytes]:
    """Return the digest of a version of the modules of the flow in `base`, and the content of its `MODULES_FILE`."""
    base = base.resolve()
    by_name = {_relative_name(module, base): content for module, content in sources.items()}
    data = msgspec.msgpack.encode(dict(sorted(by_name.items())))
    return _digest(data), zlib.compress(data, level=1)


def _unpack_modules(file: Path, base: Path) -> dict[str, bytes]:
    """Return the modules by their original paths. Raises OSError or ValueError."""
    try:
        by_name = msgspec.msgpack.decode(zlib.decompress(file.read_bytes()), type=dict[bytes, bytes])
    except zlib.error:
        raise ValueError("the file is damaged") from None
    return {str(_original_path(name, base)): content for name, content in by_name.items()}


# The format before cluster version 13


def _copy_of(manifest: Path, digest: str) -> Path:
    return manifest.with_name(f"source_{digest}")


def store_next_to_flow(base: Path, modules: Iterable[Path]) -> str:
    """Store modules durably in the flow's directory, and return the digest of their manifest. Raises OSError."""
    base = base.resolve()
    digests = {}
    for module in modules:
        content = module.read_bytes()
        digest = digests[_relative_name(module, base)] = _digest(content)
        write_file(_copy_of(manifest_file(base, ""), digest), content, module.stat().st_mode & 0o644)
    manifest = msgspec.msgpack.encode(dict(sorted(digests.items())))
    write_file(manifest_file(base, _digest(manifest)), manifest, 0o644)
    return _digest(manifest)


def _read_manifest(manifest: Path) -> dict[Path, str]:
    """Return the digests of the modules by their original paths. Raises OSError or ValueError."""
    if not manifest.name.endswith(_digest(data := manifest.read_bytes())):
        raise ValueError("the file is damaged")
    base = manifest.parents[1].resolve()
    digests = msgspec.msgpack.decode(data, type=dict[bytes, str])
    return {_original_path(name, base): digest for name, digest in digests.items()}


def _read_source(manifest: Path, original: Path, digest: str) -> bytes:
    for file in (_copy_of(manifest, digest), original):
        with suppress(OSError):
            if _digest(content := file.read_bytes()) == digest:
                return content
    raise ValueError(f"{original} has changed, and its copy is missing")


# Importing. `code` and `copy` are `Workspace.code` and `Workspace.code_copy`.


def stored_files(code: bytes, copy: bytes) -> list[Path]:
    """Return the files that `use_code` reads, or nothing if they cannot be listed."""
    manifest = Path(os.fsdecode(code))
    with suppress(OSError, ValueError):
        if copy:
            return [path for path in Path(os.fsdecode(copy)).rglob("*") if path.is_file()]
        if code:
            return [manifest, *(_copy_of(manifest, digest) for digest in _read_manifest(manifest).values())]
    return []


def _read_code(code: bytes, copy: bytes) -> dict[str, bytes]:
    """Return the modules by their original paths. Raises TargetProblem."""
    manifest = Path(os.fsdecode(code))
    directory = Path(os.fsdecode(copy)) if copy else manifest.parent
    try:
        if copy:
            return _unpack_modules(directory / MODULES_FILE, manifest.parents[1].resolve())
        return {str(file): _read_source(manifest, file, digest) for file, digest in _read_manifest(manifest).items()}
    except (OSError, ValueError) as error:
        message = f"cannot read the run's pinned code from {directory}: {getattr(error, 'strerror', error)}"
        raise TargetProblem(message, type="python.ImportError", hint=UPGRADE_HINT) from None


def use_code(code: bytes, copy: bytes = b"") -> bool:
    """Import from a version of pinned code, or from the current files if it is empty. Return whether that is a change.

    Raises TargetProblem.
    """
    global _current, _current_copy
    if copy and copy != _current_copy:
        task_copies.update({file.name: file for file in Path(os.fsdecode(copy), TASKS_DIRECTORY).glob("*")})
        _current_copy = copy
    if code == _current:
        return False
    sources = _read_code(code, copy) if code else {}
    affected = {*pinned_sources, *sources}
    if loaded := {file for file in modules_in("").values() if pin_key(file) in affected}:
        unload_files(loaded)
    for file in pinned_sources:
        linecache.cache.pop(file, None)
    pin_sources(sources, has_whole_directories=bool(copy))
    for file, content in sources.items():
        with suppress(SyntaxError, UnicodeError, LookupError):
            lines = [f"{line}\n" for line in decode_source(content).split("\n")]
            # Without a timestamp, an entry is never compared with its file.
            linecache.cache[file] = (len(content), None, lines, file)
    sys.path_importer_cache.clear()
    _current = code
    return True
