"""The files that a cached step turned out to depend on. They are stored with its result and checked on lookup.

They cannot be part of the key, because they are known only after the step has run. Each is named `KIND:PATH`, with a
path that is relative to the flow's directory where possible, since that differs between bundled runs and jobs.

===========  ==========================================================================================
kind         the result is valid while
===========  ==========================================================================================
`file`       the file has the same content, or is still missing
`list`       the directory has the same names, apart from the step's own files
`names`      likewise for a command. The digest has a part for each name, so a new one can be identified
`exists`     the path still exists, or still does not
`link`       the symbolic link has the same target
`tree`       the files under the directory have the same names and contents
`sqlite`     the database and its write-ahead log have the same content, or are still missing
`cwd`        the working directory is the same, so relative names lead to these files
`output`     the file that the step wrote is intact, if anyone may rely on it
`appended`   no step has replaced or removed this file, to which the step has appended
`updated`    likewise for a file that a command has updated in place. Only a later cached step may change it
`mode`       the file has the same permissions. This counts only once a step that the command needs has changed
`time`       likewise, and it has the same modification time
`directory`  always: a hit creates this directory if it is missing
`own`        always: it only marks one of the step's own files
===========  ==========================================================================================

The modules `observation`, `installed`, `embedded_values` and `folding` add further kinds.

A command's entries for the run's scratch directory have the prefix `scratch-`, and paths relative to that.

An entry with an empty digest is never checked. One is kept for the dependency that invalidated the previous result, if
the new result no longer has it, so that `graft explain` can name it.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Set
from glob import iglob
from hashlib import blake2b
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote_to_bytes

from graft.ids import KeyParts
from graft.worker.cache.accesses import state_of
from graft.worker.cache.digests import DIGESTS
from graft.worker.cache.file_references import FileReference, normalize, with_write_ahead_log
from graft.worker.cache.folding import FOLDED
from graft.worker.cache.footprint_digests import content_digest
from graft.worker.cache.footprints import FileUse, Footprint
from graft.worker.cache.rules import State
from graft.worker.cache.values import METADATA_KINDS, PROJECT, digest_of
from graft.worker.files.access import AbandonFlag

SCRATCH_PREFIX: Final = "scratch-"
NAME_BYTES: Final = 6  # of the digest of each name in a listing
UNCHECKED_KINDS: Final = frozenset({"own", "appended", "directory"})
_INPUT_KINDS: Final = frozenset({"file", "exists", "sqlite", "list", "names", "link", "tree"})
_UNLISTED: Final = frozenset({"__pycache__", ".graft"})


def changed_paths(dependencies: KeyParts, base: str, abandoned: AbandonFlag, *, outputs: bool) -> Iterator[str]:
    """Yield the inputs, and optionally the `outputs`, that no longer have their digest. It blocks; raises OSError."""
    for name in changed_entries(dependencies, base, abandoned, outputs=outputs):
        kind, path = parse_dependency(name, base)
        yield path
        if kind.endswith(FOLDED):  # Only their timestamps can tell which of the matches have changed.
            yield from _matches(name, base).values()


def paths_of(dependencies: KeyParts, base: str, *kinds: str) -> dict[str, bytes]:
    """Return the digests of the entries of some kinds, by their absolute paths."""
    prefixes = tuple(f"{kind}:" for kind in kinds)
    return {parse_dependency(name, base)[1]: digest for name, digest in dependencies if name.startswith(prefixes)}


def as_file_uses(dependencies: KeyParts) -> Iterator[FileUse]:
    """Yield the entries of a footprint for the dependencies of a cached result. Both use the same digests."""
    for name, digest in dependencies:
        kind, _, quoted = name.partition(":")
        if name == PROJECT:
            yield FileUse("project", os.fsencode(os.curdir))
        elif digest and kind in ("file", "output"):
            yield FileUse("read" if kind == "file" else "write", unquote_to_bytes(quoted), digest)
        elif kind in ("own", "appended") or (digest and kind.removesuffix(FOLDED) in _INPUT_KINDS):
            yield FileUse("observed", name.encode(), digest)


def changed_observations(
    footprint: Footprint, base: str, abandoned: AbandonFlag, removed: Set[str]
) -> Iterator[tuple[str, str]]:
    """Yield the kind and the path of each `observed` entry that no longer has its digest. It blocks; raises OSError.

    `removed` has the paths that later steps of the run have removed, which is no change. A file that has appeared in a
    command's listing has the kind `new`.
    """
    observed = [(use.name, use.digest) for use in footprint if use.kind == "observed"]
    entries = (*observed, *((f"own:{quote(use.encoded_name)}", b"") for use in footprint if use.is_written))
    own = own_paths(entries, base)
    for name in changed_entries(entries, base, abandoned, outputs=False):
        kind, path = parse_dependency(name, base)
        if kind == "names" and path not in removed:
            files = compare_names(path, dict(observed)[name], own, removed)
            yield from ((kind if file == path else "new", file) for file in files)
            continue
        names = {os.path.basename(file) for file in removed if os.path.dirname(file) == path}
        if isinstance(state := state_of(kind, path), frozenset) and path not in removed:
            is_cleanup = (name, digest_state(kind, path, state | names, own, abandoned)) in observed
        else:
            is_cleanup = bool(names) or not removed.isdisjoint(map(str, (path, *Path(path).parents)))
        if not is_cleanup:
            yield kind, path


def own_paths(dependencies: KeyParts, base: str) -> set[str]:
    entries = (
        (*parse_dependency(name, base), digest) for name, digest in dependencies if name.startswith(("own:", "output:"))
    )
    return {path for kind, path, digest in entries if kind == "own" or digest}


def changed_entries(
    dependencies: KeyParts, base: str, abandoned: AbandonFlag, *, outputs: bool, metadata: bool = False
) -> Iterator[str]:
    own = own_paths(dependencies, base)
    checked = _INPUT_KINDS.union(["output"] if outputs else (), METADATA_KINDS if metadata else ())
    for name, digest in dependencies:
        kind, path = parse_dependency(name, base)
        if not digest or kind.removesuffix(FOLDED) not in checked:
            continue
        if kind.endswith(FOLDED):
            current = digest_matches(name, base, own, abandoned)
        else:
            current = digest_state(kind, path, state_of(kind, path), own, abandoned)
        if current != digest:
            yield name


def digest_matches(entry: str, base: str, own: Set[str], abandoned: AbandonFlag) -> bytes:
    """Return the digest of a folded entry. Raises OSError."""
    kind = entry.partition(FOLDED)[0]
    hasher = blake2b()
    for name, path in _matches(entry, base).items():
        hasher.update(os.fsencode(f"{name}\0") + digest_state(kind, path, state_of(kind, path), own, abandoned))
    return digest_of(hasher.hexdigest())


def _matches(entry: str, base: str) -> dict[str, str]:
    """Return the absolute paths that a folded entry matches, by their names."""
    pattern = os.fsdecode(unquote_to_bytes(entry.partition(":")[2]))
    skipped = _UNLISTED.difference(pattern.split("/"))
    names = sorted(iglob(pattern, root_dir=base, include_hidden=True))
    return {name: normalize(os.path.join(base, name)) for name in names if skipped.isdisjoint(name.split("/"))}


def digest_state(kind: str, path: str, state: State, own: Set[str], abandoned: AbandonFlag) -> bytes:
    """Return the digest of a dependency. The names of the `own` files do not count in a listing. Raises OSError."""
    if kind == "names" and isinstance(state, frozenset):
        return b"".join(sorted(_listed_names(path, state, own)))
    if isinstance(state, frozenset):
        return digest_of(sorted(ascii(name) for name in state if os.path.join(path, name) not in own))
    if kind == "link":
        return digest_of(ascii(state))
    if kind in METADATA_KINDS and os.path.exists(path):
        status = os.stat(path)
        return digest_of([status.st_mode, status.st_mtime_ns if kind == "time" else 0])
    if kind == "updated":  # Hashing a database would cost too much.
        return digest_of(state_of("database", path))
    if kind == "tree":
        files = FileReference(Path(path), "input").files()
        return digest_of([(ascii(os.path.relpath(file, path)), DIGESTS.digest(file, abandoned)) for file in files])
    if kind == "sqlite" and os.path.isfile(path):
        return digest_of([DIGESTS.digest(file, abandoned) for file in with_write_ahead_log(path)])
    if kind == "exists" or not state:
        return digest_of(state is not None)
    return content_digest(path, abandoned)


def _listed_names(directory: str, names: frozenset[str], own: Set[str]) -> dict[bytes, str]:
    """Return the paths that count in a command's listing, by their digests. The directory stands for itself."""
    counted = (name for name in (os.curdir, *names - _UNLISTED) if os.path.join(directory, name) not in own)
    return {
        blake2b(os.fsencode(name), digest_size=NAME_BYTES).digest(): os.path.join(directory, name) for name in counted
    }


def compare_names(directory: str, digest: bytes, own: Set[str], removed: Set[str] = frozenset()) -> list[str]:
    """Return the paths that are new in a command's listing, and the directory if any but the `removed` have gone."""
    names = state_of("names", directory)
    assert isinstance(names, frozenset)
    names |= {os.path.basename(path) for path in removed if os.path.dirname(path) == directory}
    current = _listed_names(directory, names, own)
    recorded = {digest[start : start + NAME_BYTES] for start in range(0, len(digest), NAME_BYTES)}
    new = sorted(path for part, path in current.items() if part not in recorded and path not in removed)
    return [*new, directory] if recorded - current.keys() else new


def parse_dependency(entry: str, base: str) -> tuple[str, str]:
    """Return the kind and the absolute path of an entry."""
    kind, _, name = entry.partition(":")
    return kind, normalize(os.path.join(base, os.fsdecode(unquote_to_bytes(name))))
