"""The installed programs and Python distributions on which a cached result depends. Everything here blocks.

They count by name and version rather than by path, so that members with equal installations share their entries.

`program:NAME` is the program that `PATH` selects. `package@SITE:NAME` is a distribution, where SITE is empty for the
import path of a function. For a command, it is a `site-packages` directory, in which `$python` stands for the prefix of
that program: activating another environment then selects another directory.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Set
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from graft.ids import KeyParts
from graft.platform.files import is_system_path
from graft.usercode.environments.installed import OWN_NAMES, canonical
from graft.utilities.caches import BoundedDict
from graft.worker.cache.digests import DIGESTS
from graft.worker.cache.values import digest_of
from graft.worker.files.access import AbandonFlag

MAX_LAUNCHER_BYTES: Final = 4096
SITE_PATH: Final = re.compile(r"(?P<site>.*/(?:site|dist)-packages)(?:/(?P<top>[^/]+)(?P<rest>.*))?", re.DOTALL)
METADATA_SUFFIXES: Final = (".dist-info", ".egg-info")
_PROGRAM: Final = "program:"
_PACKAGE: Final = "package@"
# These stand for several distributions, if a step has searched them all.
_ALL: Final = "installed packages"
_PLUGINS: Final = "installed plugins"
_PLUGIN_GROUP: Final = re.compile(r"(?m)^\[(?!console_scripts|gui_scripts)")
_REQUIREMENT: Final = re.compile(r"(?m)^Requires-Dist: *([\w.-]+)(?!.*extra *==)")
_IMPORT: Final = re.compile(r"(?m)(?:^[ \t]+|try: *)(?:import|from) +([A-Za-z]\w*)")

_first_seen: Final[dict[tuple[str, int], bytes]] = {}
"""The digest of each package when this process first met it, by its name and the identity of its module."""

_recent: Final = BoundedDict[tuple[str, str, str], tuple[int, bytes]](limit=1024)  # see `Software._recent_digest`


class _Site(NamedTuple):
    """A directory of installed packages."""

    directory: str
    metadata: dict[str, str]  # the name of each distribution's metadata directory
    modules: frozenset[str]


def optional_imports(source: str) -> set[str]:
    """Return the modules that Python code may do without. A failed import leaves no trace of the name."""
    return set(_IMPORT.findall(source)) - sys.stdlib_module_names


class Software:
    """The software that a step finds with the search path `path`. `base` is its flow's directory, ending in "/"."""

    def __init__(self, path: str, base: str, abandoned: AbandonFlag) -> None:
        self._path = path
        self._base = base
        self._abandoned = abandoned
        self._sites: dict[str, list[_Site]] = {}

    def changes(self, dependencies: KeyParts, since_ns: int) -> Iterator[str]:
        """Yield the entries that no longer have their digest, for a step that has started at a monotonic time.

        Raises OSError.
        """
        for entry, digest in dependencies:
            if digest and entry.startswith((_PROGRAM, _PACKAGE)) and self._recent_digest(entry, since_ns) != digest:
                yield entry

    def _recent_digest(self, entry: str, since_ns: int) -> bytes:
        """Return a digest that was taken after a step had started. Items that start together share it."""
        key = (entry, self._path, self._base)
        taken_ns, digest = _recent.get(key, (0, b""))
        if taken_ns <= since_ns:
            taken_ns = time.monotonic_ns()
            digest = self._digest(entry)
            _recent[key] = (taken_ns, digest)
        return digest

    def of_command(self, executed: Set[str], paths: Mapping[str, bool], optional: Set[str]) -> dict[str, bytes]:
        """Return a command's entries, given the `paths` that it used in site directories, and whether each exists."""
        programs = [os.path.basename(path) for path in sorted(executed) if self._is_selected(path)]
        entries = [_PROGRAM + _quote(name) for name in programs]
        used = defaultdict[str, list[tuple[str, str]]](list)
        for path, exists in paths.items():
            match = SITE_PATH.fullmatch(path)
            if match and (exists or match["rest"] == "/entry_points.txt"):
                used[match["site"]].append((match["top"] or "", match["rest"] or ""))
        for directory, files in used.items():
            site = _read_site(directory)
            location = _quote(self._portable_name(directory, programs))
            names = _used_distributions(site, files) | (optional - site.modules)
            entries += (f"{_PACKAGE}{location}:{_quote(name)}" for name in names.difference(OWN_NAMES))
        return {entry: self._digest(entry) for entry in entries}

    def of_unseen(self, programs: Iterable[str]) -> dict[str, bytes]:
        """Return the entries of a step with a gap, which may have used any package of the environments in its reach."""
        names = [name for name in sorted({"python", "python3", *map(os.path.basename, programs)}) if self._which(name)]
        prefixes = {*map(self._prefix, names), *(str(file.parent) for file in Path(self._base).glob("*/pyvenv.cfg"))}
        sites = (site for prefix in prefixes for site in Path(prefix).glob("lib/python*/site-packages"))
        entries = (f"{_PACKAGE}{_quote(self._portable_name(str(site), names))}:{_quote(_ALL)}" for site in sites)
        return {entry: self._digest(entry) for entry in entries}

    def of_function(self, modules: Set[str]) -> dict[str, bytes]:
        """Return the entries of a function that imports some top-level `modules`.

        A process imports a module only once, so what the packages import is taken from their requirements.
        """
        sites = self._locate("") if modules else []
        names = [name for site in sites for module in modules & site.modules for name in _owners(site, module)]
        names += (module for module in modules if not any(module in site.modules for site in sites))
        for name in names:
            site = next((site for site in sites if name in site.metadata), None)
            if site is not None and name not in OWN_NAMES:
                names += _requirements(site.directory, site.metadata[name]).difference(names)
        # After an upgrade, this process goes on running the version that it has imported.
        return {
            f"{_PACKAGE}:{_quote(name)}": _loaded_digest(name, _package_digest(sites, name))
            for name in names
            if name not in OWN_NAMES
        }

    def _digest(self, entry: str) -> bytes:
        kind, _, quoted = entry.partition(":")
        name = _unquote(quoted)
        if entry.startswith(_PROGRAM):
            return self._program_digest(name)
        location = _unquote(kind.removeprefix(_PACKAGE))
        digest = _package_digest(self._locate(location), name)
        if not location:
            _loaded_digest(name, digest)
        return digest

    def _which(self, name: str) -> str:
        directories = (os.path.join(self._base, directory) for directory in self._path.split(os.pathsep))
        return shutil.which(name, path=os.pathsep.join(directories)) or ""

    def _is_selected(self, program: str) -> bool:
        selected = self._which(os.path.basename(program))
        if "/" not in program:  # It is the first word of an untraced command.
            return bool(selected)
        return os.path.normpath(selected) == os.path.normpath(program)

    def _program_digest(self, name: str) -> bytes:
        program = self._which(name)
        if not program or is_system_path(program) or not os.access(program, os.R_OK):
            return digest_of(bool(program))
        if os.path.getsize(program) > MAX_LAUNCHER_BYTES:
            return digest_of(DIGESTS.digest(program, self._abandoned))
        # An installer writes the environment's location into its launchers.
        return digest_of(Path(program).read_bytes().replace(os.fsencode(os.path.dirname(program)), b""))

    def _prefix(self, program: str) -> str:
        return os.path.dirname(os.path.realpath(os.path.dirname(self._which(program))))

    def _portable_name(self, directory: str, programs: Iterable[str]) -> str:
        for program in sorted(programs, key=lambda name: not name.startswith("python")):
            prefix = self._prefix(program)
            if directory.startswith((f"{prefix}/lib", f"{prefix}/local/lib")):
                return f"${program}{directory.removeprefix(prefix)}"
        for prefix, short in ((self._base, "./"), (os.path.expanduser("~/"), "~/")):
            if directory.startswith(prefix):
                return short + directory.removeprefix(prefix)
        return directory

    def _locate(self, location: str) -> list[_Site]:
        if location not in self._sites:
            if not location:
                directories = [entry for entry in sys.path if SITE_PATH.fullmatch(entry)]
            elif location.startswith("$"):
                program, _, rest = location[1:].partition("/")
                directories = [os.path.join(self._prefix(program), rest)]
            else:
                directories = [os.path.join(self._base, os.path.expanduser(location))]
            self._sites[location] = list(map(_read_site, directories))
        return self._sites[location]


def _used_distributions(site: _Site, files: list[tuple[str, str]]) -> set[str]:
    """Return the distributions whose modules or metadata are among `files`, each split after its first name."""
    modules = {top.partition(".")[0] for top, rest in files if (top + rest).endswith((".py", ".so"))}
    described = {top for top, rest in files if rest in ("/METADATA", "/PKG-INFO")}
    searched = {top for top, rest in files if rest == "/entry_points.txt"}
    names = {name for module in modules for name in _owners(site, module)}
    names |= {name for name, directory in site.metadata.items() if directory in described}
    everything = {directory for directory in site.metadata.values() if directory.endswith(".dist-info")}
    if everything and everything <= described:  # as by `pip freeze`
        names.add(_ALL)
    if everything and everything <= searched:  # as by pytest
        names.add(_PLUGINS)
    return names


def _package_digest(sites: list[_Site], name: str) -> bytes:
    if name in (_ALL, _PLUGINS):
        (site,) = sites
        if name == _ALL:
            return digest_of(ascii(sorted(site.metadata.values())))
        points = {name: _read(site.directory, found, "entry_points.txt") for name, found in site.metadata.items()}
        return digest_of(ascii(sorted(name for name, text in points.items() if _PLUGIN_GROUP.search(text))))
    for site in sites:
        if name in site.metadata:
            return digest_of(ascii(site.metadata[name].partition("-")[2] + _origin(site, name)))
    return digest_of(any(name in site.modules for site in sites))


def _origin(site: _Site, name: str) -> str:
    """Return the remote URL and commit from which a distribution was installed, since those can share a version."""
    origin = _read(site.directory, site.metadata[name], "direct_url.json")
    return "" if '"file:' in origin else origin


def _loaded_digest(name: str, current: bytes) -> bytes:
    module = sys.modules.get(name.replace("-", "_"))
    return _first_seen.setdefault((name, id(module)), current)


def _read_site(directory: str) -> _Site:
    with suppress(OSError):
        return _parse_site(directory, tuple(os.listdir(directory)))
    return _parse_site(directory, ())


@lru_cache(maxsize=16)
def _parse_site(directory: str, names: tuple[str, ...]) -> _Site:
    directories = sorted(name for name in names if name.endswith(METADATA_SUFFIXES))
    metadata = {canonical(os.path.splitext(name)[0].partition("-")[0]): name for name in directories}
    return _Site(directory, metadata, frozenset(name.partition(".")[0] for name in names))


def _owners(site: _Site, module: str) -> list[str]:
    """Return the distributions that provide a top-level module. A namespace package has several."""
    return [
        name
        for name, directory in site.metadata.items()
        if name == module or module in _top_level_modules(site.directory, directory)
    ]


@lru_cache(maxsize=4096)
def _top_level_modules(site: str, metadata: str) -> frozenset[str]:
    listing = _read(site, metadata, "top_level.txt") or _read(site, metadata, "RECORD") or metadata
    return frozenset(re.findall(r"(?m)^\w+", listing))


@lru_cache(maxsize=4096)
def _requirements(site: str, metadata: str) -> frozenset[str]:
    return frozenset(map(canonical, _REQUIREMENT.findall(_read(site, metadata, "METADATA"))))


def _read(*parts: str) -> str:
    with suppress(OSError):
        return Path(*parts).read_text("utf-8", errors="replace")
    return ""


def _quote(name: str) -> str:
    return quote(os.fsencode(name), safe="/$")


def _unquote(quoted: str) -> str:
    return os.fsdecode(unquote_to_bytes(quoted))
