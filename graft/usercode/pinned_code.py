"""Pinned code: copies of the modules that a local run of an async flow imports, so that edits do not affect it.

Each file is stored once per content, next to the by-value tasks. A *manifest* lists the files of one version, and the
run's base holds its digest (`graft.usercode.environments.flow_base`). So the plan does not change with the code, and an
upgrade replaces both in one command, as it does with a bundle.

A pinned module keeps its `__file__`, so it finds the data files next to it. That rules out running from a copy of the
directory. A process has one module of each name, so it serves one version (`graft.dispatch.python_environments`).
"""

from __future__ import annotations

import linecache
import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from importlib.util import decode_source
from pathlib import Path

import msgspec

from graft.usercode.by_value.files import DIGEST_LENGTH, manifest_file, write_file
from graft.usercode.importer import TargetProblem
from graft.usercode.loaded_modules import unload_files
from graft.usercode.source_tracking import install_finder, modules_in, pin_key, pinned_sources

_current = b""  # the manifest of `pinned_sources`


def _copy_of(manifest: Path, digest: str) -> Path:
    return manifest.with_name(f"source_{digest}")


def _digest(content: bytes) -> str:
    return sha256(content).hexdigest()[:DIGEST_LENGTH]


def store_code(base: Path, modules: Iterable[Path]) -> str:
    """Store modules durably in the flow's directory, and return the digest of their manifest. Raises OSError."""
    base, digests = base.resolve(), {}
    for module in modules:
        content = module.read_bytes()
        digest = digests[os.path.relpath(pin_key(str(module)), base)] = _digest(content)
        write_file(_copy_of(manifest_file(base, ""), digest), content, module.stat().st_mode & 0o644)
    manifest = msgspec.msgpack.encode({os.fsencode(name): digests[name] for name in sorted(digests)})
    write_file(manifest_file(base, _digest(manifest)), manifest, 0o644)
    return _digest(manifest)


def _read_manifest(manifest: Path) -> dict[Path, str]:
    """Return the digests of the modules by their original paths. Raises OSError or ValueError."""
    if not manifest.name.endswith(_digest(data := manifest.read_bytes())):
        raise ValueError("the file is damaged")
    base, digests = manifest.parents[1].resolve(), msgspec.msgpack.decode(data, type=dict[bytes, str])
    return {Path(os.path.normpath(base / os.fsdecode(name))): digest for name, digest in digests.items()}


def stored_files(manifest: Path) -> list[Path]:
    """Return a manifest and the copies that it lists, or nothing if it cannot be read."""
    try:
        return [manifest, *(_copy_of(manifest, digest) for digest in _read_manifest(manifest).values())]
    except (OSError, ValueError):
        return []


def _read_source(manifest: Path, original: Path, digest: str) -> bytes:
    for file in (_copy_of(manifest, digest), original):
        with suppress(OSError):
            if _digest(content := file.read_bytes()) == digest:
                return content
    raise ValueError(f"{original} has changed, and its copy is missing")


def use_code(manifest: bytes) -> bool:
    """Import from a manifest, or from the current files if it is empty. Return whether that is a change.

    Raises TargetProblem.
    """
    global _current
    if manifest == _current:
        return False
    path = Path(os.fsdecode(manifest))
    try:
        digests = _read_manifest(path) if manifest else {}
        sources = {str(file): _read_source(path, file, digest) for file, digest in digests.items()}
    except (OSError, ValueError) as error:
        message = f"cannot read the run's pinned code from {path.parent}: {getattr(error, 'strerror', error)}"
        hint = "`graft upgrade RUN --to FLOW` moves the run to the current code"
        raise TargetProblem(message, type="python.ImportError", hint=hint) from None
    affected = {*pinned_sources, *sources}
    if loaded := {file for file in modules_in("").values() if pin_key(file) in affected}:
        unload_files(loaded)
    for file in pinned_sources:
        linecache.cache.pop(file, None)
    pinned_sources.clear()
    pinned_sources.update(sources)
    for file, content in sources.items():
        with suppress(SyntaxError, UnicodeError):  # without a timestamp, an entry is never compared with its file
            linecache.cache[file] = (
                len(content),
                None,
                [f"{line}\n" for line in decode_source(content).split("\n")],
                file,
            )
    install_finder()
    sys.path_importer_cache.clear()
    _current = manifest
    return True


def is_edited() -> bool:
    """Return whether a file differs from the pinned module that this process imports instead."""
    try:
        return any(Path(file).read_bytes() != content for file, content in pinned_sources.items())
    except OSError:
        return True
