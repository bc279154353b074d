"""Local checks and files for deploying a flow and running it by name."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from attrs import evolve

from graft.api.bundles import BundledFile, create_layout, reads_files, split_base
from graft.errors import InvalidParams
from graft.use_cases.explanations.deployment_changes import read_file, read_manifest
from graft.usercode.environments.declarations import find_declaration, is_switched_off
from graft.usercode.environments.flow_base import base_directory

if TYPE_CHECKING:
    from graft.api.bundle_contents import BundleContents
    from graft.api.protocol import RunReader
    from graft.plan import Plan
    from graft_dsl import Compiled


def deploy_warnings(compiled: Compiled, *, bundle: bool) -> Iterator[str]:
    """Describe what the flow depends on that is not part of its version."""
    from graft.use_cases.flows.pinning import unpinned_warnings

    if not reads_files(compiled.plan):
        return
    if not bundle:
        yield f"runs use the files in {compiled.base.resolve()}: edits apply at once, and a rollback does not undo them"
        return
    yield from unpinned_warnings(compiled)
    if not is_switched_off():
        declaration = find_declaration(compiled.base, compiled.path)
        if declaration is not None and declaration.venv and not declaration.has_lock:
            yield f"{declaration.venv} is not deployed; declare the dependencies in a script header or uv.lock"


def with_missing_modules(contents: BundleContents, compiled: Compiled, imported: Iterable[Path]) -> BundleContents:
    """Add the local modules that a bundle lacks to its report. `imported` comes from `compile_flow`."""
    from graft.use_cases.flows.pinning import project_modules

    modules = set(imported)
    with suppress(OSError):
        modules.update(project_modules(compiled.plan, compiled.base))  # a task may import others when it runs
    root = compiled.base.resolve().joinpath(*(os.pardir for _ in Path(contents.subdirectory).parts)).resolve()
    sent = {(root / file.path).resolve() for file in contents.files}
    missing = {module.resolve() for module in modules} - sent
    unreported = [str(module) for module in missing if not any(map(module.is_relative_to, contents.code))]
    return evolve(contents, code=[*sorted(unreported), *contents.code])


async def check_path_params(reader: RunReader, plan: Plan, base: str, params: Mapping[str, Any]) -> list[str]:
    """Check for params that name a path in the working directory, but would select its deployed copy.

    Raises InvalidParams if a file differs. Returns warnings for directories, whose names are often ordinary words.
    """
    paths = [
        (param.name, text)
        for param in plan.root.params
        if not param.secret and params.get(param.name) != json.loads(param.default or "null")
        for text in _strings(params.get(param.name))
    ]
    if not paths or (parts := split_base(base)) is None:
        return []
    return _compare_paths(paths, await read_manifest(reader, base), parts[1] or ".")


def _compare_paths(paths: list[tuple[str, str]], manifest: Mapping[str, BundledFile], subdirectory: str) -> list[str]:
    files = {os.path.relpath(path, subdirectory): file for path, file in manifest.items()}
    directories = {str(parent) for path in files for parent in Path(path).parents}
    directories.update(path for path, file in files.items() if file.is_directory)
    links = {path: os.path.relpath(file.link, subdirectory) for path, file in files.items() if file.link}
    warnings = []
    for name, text in dict.fromkeys(paths):
        path = "."
        for part in Path(text).parts:
            path = os.path.normpath(os.path.join(links.get(path, path), part))
        if path in files and _differs(text, files[path].sha256):
            raise InvalidParams(
                f"the param `{name}` names {text}, which differs from the deployed copy that the run would read",
                hint=f"pass {os.path.abspath(text)}, or start the run from another directory to use the deployed copy",
            )
        if path in directories and os.path.isdir(text):
            warnings.append(f"as a path, the param `{name}` is the deployed {text}, not {os.path.abspath(text)}")
    return warnings


def _strings(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, (list, dict)):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _strings(item)


def _differs(path: str, sha256: str) -> bool:
    if not (os.path.isfile(path) and os.access(path, os.R_OK)):
        return False
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest() != sha256


async def flow_directory(reader: RunReader, base: str, scratch: Path) -> Path:
    """Return a directory with the files of `base`. A bundle is copied into `scratch`."""
    parts = split_base(base)
    if parts is None:
        return Path(base_directory(base))
    for file in create_layout(list((await read_manifest(reader, base)).values()), scratch):
        path = scratch / file.path
        path.write_bytes(await read_file(reader, file.sha256))
        path.chmod(0o700 if file.is_program else 0o600)
    return scratch / parts[1]
