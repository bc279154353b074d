"""Local checks and files for deploying a flow and running it by name."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from graft.analysis.deployed_files import read_file, read_manifest
from graft.api.bundles import reads_files, split_base
from graft.environments.declarations import find_declaration, is_switched_off
from graft.environments.flow_base import base_directory

if TYPE_CHECKING:
    from graft.api.protocol import RunReader
    from graft_dsl import Compiled


def deploy_warnings(compiled: Compiled, *, bundle: bool) -> Iterator[str]:
    """Describe what the flow depends on that is not part of its version."""
    if not reads_files(compiled.plan):
        return
    if not bundle:
        yield f"runs use the files in {compiled.base.resolve()}: edits apply at once, and a rollback does not undo them"
    elif not is_switched_off():
        declaration = find_declaration(compiled.base, compiled.path)
        if declaration is not None and declaration.venv and not declaration.has_lock:
            yield f"{declaration.venv} is not deployed; declare the dependencies in a script header or uv.lock"


async def flow_directory(reader: RunReader, base: str, scratch: Path) -> Path:
    """Return a directory with the files of `base`. A bundle is copied into `scratch`."""
    parts = split_base(base)
    if parts is None:
        return Path(base_directory(base))
    for name, file in (await read_manifest(reader, base)).items():
        path = scratch / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(await read_file(reader, file.sha256))
        path.chmod(0o700 if file.is_program else 0o600)
    return scratch / parts[1]
