"""Selection and storage of the code that a local run pins (`graft.usercode.pinned_code`).

The modules that a flow imports are not enough. Frameworks import others by name, as Django does with its apps, and a
run that took those from disk would mix two versions. So a run also pins the modules and packages next to those that it
imports. Other directories are not searched, since they may hold data or unrelated projects of any size.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

import trio

from graft.api.bundle_contents import BundleContents
from graft.api.bundles import BundledFile
from graft.errors import UsageError
from graft.plan import Plan, encode
from graft.plan.actions import PythonAction
from graft.plan.calls import is_async
from graft.plan.migration import nodes_of
from graft.usercode.by_value.files import targets_in, task_file
from graft.usercode.environments.flow_base import with_code
from graft.usercode.importer import source_of
from graft.usercode.pinned_code import MODULES_FILE, TASKS_DIRECTORY, pack_modules, store_next_to_flow
from graft.usercode.source_tracking import NEVER_RELOADED, is_project_code
from graft.worker.cache.digests import DIGESTS
from graft.worker.cache.imported_modules import import_roots, target_modules
from graft.worker.files.access import AbandonFlag

if TYPE_CHECKING:
    from graft.api.protocol import Service
    from graft_dsl import Compiled

RESEND_SECONDS: Final = 60.0  # far less than the time for which a member keeps a bundle that no run refers to

_sent: Final[WeakKeyDictionary[Service, dict[str, float]]] = WeakKeyDictionary()
"""The Unix times at which bundles were last sent, by their hashes."""


def project_modules(plan: Plan, base: Path) -> list[Path]:
    """Return the project's source files that the plan's functions import, even lazily. Raises OSError.

    An async flow's tasks are not in its plan, but the module of its function imports them.
    """
    targets = {
        (step.action.target, Path(os.path.normpath(base.resolve() / block.directory)))
        for number, block in enumerate(plan.declared_blocks)
        for node in (*nodes_of(block), *(plan.hooks if number == 0 else ()))
        for step in (node, node.check, node.undo, node.undo and node.undo.check)
        if step is not None and isinstance(step.action, PythonAction)
    }
    files = {file for target, directory in targets for file in target_modules(target, directory)}
    return sorted(file for file in files if file.suffix == ".py" and is_project_code(str(file)))


def unpinned_warnings(compiled: Compiled) -> Iterator[str]:
    """Describe the async flows whose functions are in an installed package, which neither a pin nor a bundle covers."""
    for block in filter(is_async, compiled.plan.blocks):
        function = block.nodes[-1].action
        assert isinstance(function, PythonAction), "the last node of an async flow is its function"
        file = source_of(function.target, compiled.base / block.directory)
        if file is not None and not is_project_code(str(file)):
            yield (
                f"runs of {block.name} are not pinned to their code, because it is in an installed package ({file}): "
                "another version of the package may not match their histories. To pin it, run it from its source tree"
            )


async def pin_code(service: Service, compiled: Compiled, base: str, notify: Callable[[str], None]) -> str:
    """Store a flow's code in the data directory, and return a base that refers to it. Raises UsageError."""
    try:
        digest, contents = await trio.to_thread.run_sync(_collect_code, compiled)
    except OSError as error:
        notify(_cannot_pin(error))
        return base
    if not contents.files:
        return base
    try:
        await _send(service, contents)
    except UsageError as error:  # such as a bundle's size limit
        notify(f"warning: the run's code is stored next to the flow, not in the data directory: {error.message}")
        return pin_next_to_flow(compiled, base, notify)
    return with_code(base, digest, contents.digest)


async def _send(service: Service, contents: BundleContents) -> None:
    """Store a bundle, unless that was done for a recent run."""
    now = time.time()
    _sent[service] = {bundle: at for bundle, at in _sent.get(service, {}).items() if 0 <= now - at < RESEND_SECONDS}
    if contents.digest not in _sent[service]:
        await service.send_files(contents)
        _sent[service][contents.digest] = now


def pin_next_to_flow(compiled: Compiled, base: str, notify: Callable[[str], None]) -> str:
    """Store the modules that a flow imports in its directory, and return a base that refers to them."""
    try:
        modules = project_modules(compiled.plan, compiled.base)
        return with_code(base, store_next_to_flow(compiled.base, modules)) if modules else base
    except OSError as error:
        notify(_cannot_pin(error))
        return base


def _cannot_pin(error: OSError) -> str:
    return f"warning: edits will affect the run, because its code cannot be pinned: {error}"


def _collect_code(compiled: Compiled) -> tuple[str, BundleContents]:
    """Return the digest of a flow's modules, if it has any, and its bundle. Raises OSError or UsageError."""
    base = compiled.base.resolve()
    digest = ""
    files: dict[str, bytes] = {}
    if imported := project_modules(compiled.plan, base):
        hashes = {}
        for module in _with_neighbors(imported, base):
            with suppress(FileNotFoundError, PermissionError):  # an import could not read it either
                hashes[module] = DIGESTS.digest(module, AbandonFlag())
        digest, files[MODULES_FILE] = _pack(base, frozenset(hashes.items()))
    for target in targets_in(encode(compiled.plan).decode()):
        if (task := task_file(target, base)).is_file():
            files[f"{TASKS_DIRECTORY}/{task.name}"] = task.read_bytes()
    return digest, _bundle_of(files)


def _with_neighbors(modules: Iterable[Path], base: Path) -> Iterator[str]:
    """Yield every module in the directories from `modules` up to their import roots, and in the packages below."""
    roots = import_roots([base])
    pending = set[str]()
    for directory in {module.parent for module in modules}:
        root = next((root for root in roots if directory.is_relative_to(root)), directory)
        pending.update(os.path.realpath(path) for path in (directory, *directory.parents) if path.is_relative_to(root))
    visited = set[str]()
    while pending:
        visited.add(parent := pending.pop())
        for entry in list(os.scandir(parent)):
            if not is_project_code(entry.path):
                continue
            if entry.name.endswith(".py") and entry.is_file():
                yield entry.path
            elif entry.name.isidentifier() and entry.name not in NEVER_RELOADED and _is_package(entry):
                pending |= {os.path.realpath(entry.path)} - visited


def _is_package(entry: os.DirEntry[str]) -> bool:
    return entry.is_dir() and os.path.isfile(os.path.join(entry.path, "__init__.py"))


@lru_cache(maxsize=4)
def _pack(base: Path, hashes: frozenset[tuple[str, str]]) -> tuple[str, bytes]:
    """Like `pack_modules`, for the modules with the given SHA-256 hashes. Raises OSError or UsageError."""
    sources = {}
    for module, expected in hashes:
        content = sources[Path(module)] = Path(module).read_bytes()
        if sha256(content).hexdigest() != expected:
            raise UsageError(f"{module} changed while the run's code was being stored", hint="try again")
    return pack_modules(base, sources)


def _bundle_of(files: Mapping[str, bytes]) -> BundleContents:
    entries = [BundledFile(name, len(content), sha256(content).hexdigest()) for name, content in files.items()]
    return BundleContents(entries, {entry.sha256: files[entry.path] for entry in entries}, "", (), (), ())
