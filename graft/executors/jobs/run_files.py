"""Snapshots of a run's flow directory and scratch directory, for jobs that cannot reach them.

A snapshot is taken for each job, because earlier steps may have written files. It follows the rules for bundles, and
also includes whatever earlier jobs of the run have written.

Opening a file that a snapshot omits is an error, but a file pattern just matches less, so the patterns that a step
spells out are checked before it runs.
"""

from __future__ import annotations

import ast
import glob
import os
import re
import stat
import threading
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import cache, cached_property, lru_cache, partial
from io import BytesIO
from pathlib import Path
from typing import Final

from attrs import field, frozen
from msgspec.structs import replace

from graft.api.bundle_contents import IGNORE_FILE, MAX_LISTED, PRIVATE_KEY, IgnoreRules, flow_roots, ignores_itself
from graft.api.bundles import MAX_BYTES, MAX_FILES, split_base
from graft.config import sources
from graft.config.executors import project_files
from graft.config.loader import merge
from graft.errors import UsageError
from graft.executors.interface import JobRejected
from graft.executors.jobs.paths import is_within, open_file, walk
from graft.executors.jobs.records import DIRECTORY, Entry, Files, Manifest, encode_manifest
from graft.executors.jobs.shared_inputs import SharedInputs
from graft.executors.jobs.write_back import WriteBack
from graft.plan import Node, Plan, encode
from graft.plan.actions import PythonAction
from graft.plan.quantities import render_size
from graft.platform.files import read_file
from graft.platform.pem import is_pem_text
from graft.usercode.by_value.files import targets_in, task_file
from graft.usercode.environments import ENV_FILE_VARIABLE, declarations
from graft.usercode.environments.flow_base import base_directory, base_file
from graft.usercode.environments.uv_settings import redact_credentials
from graft.usercode.pinned_code import stored_files
from graft.utilities.file_stamps import file_stamp
from graft.worker.files.file_clock import is_current_tick
from graft.worker.workspace import Workspace

PATH_SETTINGS: Final = ("kubeconfig", "pod_template", "tls_cert", "tls_key")

MAX_INPUT_BYTES: Final = 4096  # larger inputs are data
_WORD: Final = re.compile(r"[\w./*?-]+")
_LISTINGS: Final = {"find", "ls", "listdir", "scandir", "iterdir", "walk", "glob", "rglob"}

CLOCK_LAG_NS = 10_000_000  # of file timestamps


def credential_files(base: Path, variables: Mapping[str, str]) -> Iterator[Path]:
    """Yield the project's `graft.toml` files, and the credentials that its executors refer to."""
    for file, keys in project_files(base):
        if file.name != "pyproject.toml":  # environments are built from it
            yield file
        settings = list(merge(sources.read_file(str(file), None, under=keys))[0].items())
        for key, value in settings:
            if isinstance(value, dict):
                settings.extend(value.items())
            elif isinstance(value, str) and (key in PATH_SETTINGS or value.startswith("file:")):
                name = variables.get(value[4:], "") if value.startswith("env:") else value.removeprefix("file:")
                path = file.parent / os.path.expanduser(name)
                if os.path.lexists(path) or not is_pem_text(name):
                    yield path


# File patterns


def file_patterns(node: Node, inputs: bytes, base: Path) -> set[str]:
    """Return the glob patterns in a step's action, function and inputs, and those of the directories that it lists."""
    text = re.sub(r"output_path=(['\"]).*?\1", "", repr(node.action))
    strings = [text, inputs.decode(errors="replace") if len(inputs) <= MAX_INPUT_BYTES else ""]
    calls: set[str] = set()
    if isinstance(node.action, PythonAction):
        for item in _syntax_nodes(node.action.target, base):
            if isinstance(item, ast.Constant) and isinstance(item.value, str) and " " not in item.value:
                strings.append(item.value)
            elif isinstance(item, ast.Attribute):
                calls.add(item.attr)
    words = set(_WORD.findall(re.sub(r"\\[nt]", " ", " ".join(strings))))
    names = {word for word in words if word.strip("./*?")}
    patterns = {name for name in names if "*" in name}
    if (calls | words) & _LISTINGS:
        patterns |= {f"{name}/{pattern}" for name in names - patterns for pattern in patterns or "*"}
    return patterns


def _syntax_nodes(target: str, base: Path) -> list[ast.AST]:
    """Return the syntax of a function in the flow's directory, and of the globals that it names."""
    module, _, name = target.partition(":")
    with suppress(OSError, SyntaxError, ValueError, RecursionError):
        return _parse_function(read_file(base / f"{module.removesuffix('.py').replace('.', '/')}.py"), name)
    return []


@lru_cache(maxsize=32)  # every item of a map has the same function
def _parse_function(source: bytes, name: str) -> list[ast.AST]:
    body = ast.parse(source).body
    definitions = {getattr(item, "name", ""): item for item in body}
    definitions |= {ast.unparse(item.targets[0]): item for item in body if isinstance(item, ast.Assign)}
    nodes: list[ast.AST] = [ast.Name(name, ast.Load())]
    for node in nodes:
        if isinstance(node, ast.Name) and (definition := definitions.pop(node.id, None)):
            vars(definition).pop("decorator_list", None)  # their patterns describe outputs
            nodes.extend(ast.walk(definition))
    return nodes


# Snapshots


@frozen
class RunOrigin:
    """The run context of a job, in addition to the assignment."""

    base: str  # as in the run's record
    plan: Plan
    variables: Mapping[str, str] = field(repr=False)  # the environment of the run's local steps
    directory: str = ""  # the working directory of its local Python steps; empty: the flow's


class RunFiles:
    """The directories of one run. Methods block, and the caller holds `lock`. The paths `excluded` are never sent."""

    def __init__(
        self, origin: RunOrigin, workspace: Workspace, inputs: SharedInputs, excluded: Collection[str]
    ) -> None:
        self._origin, self._workspace, self._inputs = origin, workspace, inputs
        self._scratch, self._bundle = os.fsdecode(workspace.scratch), os.fsdecode(workspace.bundle)
        self._bundle_hash, subdirectory = split_base(origin.base) or ("", "")
        self._base = Path(self._bundle, subdirectory) if self._bundle else Path(base_directory(origin.base)).resolve()
        self._excluded = {os.path.realpath(path) for path in excluded}
        self.directory = Path(origin.directory).resolve() if origin.directory and not self._bundle else self._base
        self.lock = threading.Lock()
        self.write_back = WriteBack(workspace.ledger)
        self._hashes: dict[str, tuple[tuple[int, ...], str]] = {}  # by path, with the version that was hashed
        self._rules = cache(lambda root: cache(IgnoreRules(Path(root)).classify))
        self._skipped: set[str] = set()
        self._copied: Manifest = {}
        self._copied_ns = 0  # files that changed later may be missing from the snapshot
        self._latest: tuple[float, Files] | None = None  # with the time at which it started

    @cached_property
    def declaration(self) -> declarations.Declaration | None:
        """The flow's Python dependencies."""
        switch = self._origin.variables.get(declarations.SWITCH, "")
        if declarations.is_switched_off({declarations.SWITCH.encode(): os.fsencode(switch)}):
            return None
        if self._bundle:
            return declarations.find_in_bundle(Path(self._bundle), self._base, self._bundle_hash)
        return declarations.find_declaration(self._base, base_file(self._origin.base))

    @cached_property
    def _roots(self) -> list[str]:
        try:
            return [self._bundle] if self._bundle else list(map(str, flow_roots(self._base, self._origin.plan)))
        except UsageError as error:
            raise JobRejected(f"{error.message}; move the flow to a dedicated directory") from None

    @cached_property
    def _secret_files(self) -> set[str]:
        names = self._origin.variables.get(ENV_FILE_VARIABLE, "").split(os.pathsep)
        files = [self.directory / name for name in names if name]
        for block in self._origin.plan.blocks:
            files += (self._base / block.directory / item.ref for item in block.secrets if item.source == "file")
        return set(map(os.path.realpath, files))

    @cached_property
    def _credentials(self) -> set[str]:
        variables = self._origin.variables
        files = [self.directory / name for name in variables.get("KUBECONFIG", "").split(os.pathsep)]
        return {
            os.path.realpath(file)
            for file in (*files, *credential_files(self._base, variables))
            if os.path.isfile(file)
        }

    @cached_property
    def _required_files(self) -> list[str]:
        """The files that are sent even if they are ignored or outside the flow's directory."""
        if self._bundle:
            return []
        files = [task_file(target, self._base) for target in targets_in(encode(self._origin.plan).decode())]
        files += stored_files(self._workspace.code, self._workspace.code_copy)
        if (project := self.declaration) and project.has_lock:
            files += (Path(project.directory, name) for name in (declarations.LOCK_FILE, declarations.PROJECT_FILE))
        return list(map(str, files))

    def may_write(self, path: str) -> bool:
        """Return whether a job may change a path."""
        if os.path.normpath(path) != path:
            return False
        if is_within(path, filter(None, (self._scratch, self._bundle))):
            return True
        return is_within(path, (*self._roots, str(self.directory))) and not is_within(path, self._excluded)

    def snapshot(self, not_before: float) -> Files:
        """Upload the files as they are at the monotonic time `not_before` or later. Raises Unavailable."""
        if self._latest is None or self._latest[0] < not_before:
            started_at, files = time.monotonic(), Files(self._base, self.directory, None)
            try:
                self._copied_ns, self._copied = time.time_ns() - CLOCK_LAG_NS, self._manifest()
                manifest = self._inputs.add(BytesIO(encode_manifest(self._copied)))
                files = replace(files, manifest=manifest, aliases=self._aliases(), note=self._note())
            except (JobRejected, UsageError, OSError) as error:
                files = replace(files, problem=str(error).encode(errors="replace").decode())
            self._latest = started_at, files
        return self._latest[1]

    def omitted_input(self, node: Node, inputs: bytes) -> str:
        """Return an error message if a step looks for a file that the latest snapshot omits."""
        if self._bundle:
            return ""
        directories = {self._base, self.directory} if isinstance(node.action, PythonAction) else {self._base}
        for pattern in sorted(file_patterns(node, inputs, self._base)):
            if os.path.isabs(pattern) and not is_within(pattern, self._roots):
                continue
            for directory in directories:
                for name in glob.iglob(pattern, root_dir=directory, recursive=True):
                    if self._is_omitted(path := os.path.normpath(directory / name)):
                        return (
                            f"`{pattern}` matches {path!r}, which is not copied to jobs: keep it in the flow's "
                            f"directory and include it with `!NAME` in {IGNORE_FILE}, or use a shared file system"
                        )
        return ""

    def _is_omitted(self, path: str) -> bool:
        if (
            path in self._copied
            or path in self._credentials
            or "__pycache__" in path
            or is_within(path, self._excluded)
        ):
            return False
        with suppress(OSError):  # links are copied as links, so their targets may exist where the job runs
            return (
                os.path.realpath(path) == path and os.path.isfile(path) and os.stat(path).st_ctime_ns < self._copied_ns
            )
        return False

    def _aliases(self) -> dict[bytes, bytes]:
        roots = [*self._roots, self._scratch]
        written = (path for path in self.write_back.written() if not is_within(path, roots))
        aliases = {path: path for path in (*roots, *written)}
        if not self._bundle:
            aliases[base_directory(self._origin.base)] = str(self._base)
        return {os.fsencode(alias): os.fsencode(path) for alias, path in aliases.items()}

    def _note(self) -> str:
        names = [f"{os.path.relpath(path, self._base)} (may be secret)" for path in sorted(self._skipped)[:MAX_LISTED]]
        if any(os.path.exists(f"{root}/{IGNORE_FILE}") for root in self._roots):
            names.append(f"the files in {IGNORE_FILE}")
        if not is_within(str(self.directory), self._roots):
            names.append(f"the working directory {self.directory} (outside the flow's)")
        return f"not copied to the job: {', '.join(names)}".encode(errors="replace").decode() if names else ""

    def _manifest(self) -> Manifest:
        written = self.write_back.written()
        paths = dict(self._flow_files(written)) | dict(walk(self._scratch, lambda _: True))
        for path in (*self._required_files, *filter(self.may_write, written.keys() - paths.keys())):
            with suppress(FileNotFoundError, NotADirectoryError):
                paths[path] = os.lstat(path)
        manifest = dict.fromkeys((*self._roots, self._scratch, str(self.directory)), DIRECTORY)
        for path, status in paths.items():
            with suppress(FileNotFoundError):  # a concurrent step removed it
                if stat.S_ISDIR(status.st_mode):
                    manifest[path] = DIRECTORY
                elif stat.S_ISLNK(status.st_mode):
                    manifest[path] = Entry("link", target=os.readlink(os.fsencode(path)))
                elif stat.S_ISREG(status.st_mode) and (sha256 := self._upload(path, status)):
                    writer, content = written.get(path, ("", ""))
                    mode, is_old = status.st_mode & 0o777, status.st_ctime_ns < self._workspace.since_ns
                    writer = writer if content == sha256 else ""
                    manifest[path] = Entry("file", sha256, b"", mode, status.st_mtime_ns, is_old, writer)
        self._add_uv_settings(manifest)
        return manifest

    def _add_uv_settings(self, manifest: Manifest) -> None:
        """Add omitted or linked uv settings, without credentials. Otherwise the job would use the public index."""
        file = None if self._bundle or not self.declaration else declarations.find_uv_settings(self.declaration)
        if file and manifest.get(str(file), DIRECTORY).kind != "file":
            content = BytesIO(redact_credentials(file) or file.read_bytes())
            manifest[str(file)] = Entry("file", self._inputs.add(content), mode=0o600, is_old=True)

    def _flow_files(self, exempt: Collection[str]) -> Iterator[tuple[str, os.stat_result]]:
        count = size = 0
        for root in self._roots:
            for path, status in walk(root, partial(self._is_sent, root)):
                if stat.S_ISREG(status.st_mode) and path not in exempt and not self._bundle:
                    count, size = count + 1, size + status.st_size
                if count > MAX_FILES or size > MAX_BYTES:
                    limit = f"{MAX_FILES} files or {render_size(MAX_BYTES)}"
                    raise JobRejected(f"{root} has more than {limit}; add unused files to {IGNORE_FILE}")
                yield path, status

    def _is_sent(self, root: str, entry: os.DirEntry[str]) -> bool:
        if self._bundle:  # it was filtered when it was uploaded
            return entry.name != "graft.toml"
        is_directory = entry.is_dir(follow_symlinks=False)
        verdict = self._rules(root)(entry.path[len(root) + 1 :] + "/" * is_directory)
        if verdict == "secret" or entry.path in self._secret_files:
            self._skipped.add(entry.path)
            return False
        if verdict == "ignore" or entry.path in self._excluded or entry.path in self._credentials:
            return False
        return verdict == "wanted" or not (is_directory and ignores_itself(Path(entry.path)))

    def _upload(self, path: str, status: os.stat_result) -> str:
        """Upload a file unless that has been done. Return its hash, or an empty string for a private key."""
        version, sha256 = self._hashes.get(path, ((), ""))
        if version == file_stamp(status) and self._inputs.use(sha256):
            return sha256
        may_change_unnoticed = is_current_tick(status.st_ctime_ns)
        with open_file(path) as file:
            if PRIVATE_KEY in file.read(100) and not self._may_be_key(path):
                self._skipped.add(path)
                return ""
            file.seek(0)
            sha256 = self._inputs.add(file)
        if not may_change_unnoticed:
            self._hashes[path] = file_stamp(status), sha256
        return sha256

    def _may_be_key(self, path: str) -> bool:
        if self._workspace.is_private(path) or path in self.write_back.written():
            return True
        return any(self._rules(root)(os.path.relpath(path, root)) == "wanted" for root in self._roots)
