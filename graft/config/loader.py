"""Loading and reloading of settings.

Precedence: defaults < files (in order) < environment < flags. Tables, including `slots` and `labels`, are merged key by
key; other values are replaced. Overridden values are not validated; use `graft config check FILE` for that.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from copy import deepcopy
from typing import Any, NamedTuple

from attrs import evolve, field, frozen

from graft.config.aliases import resolve_aliases
from graft.config.consistency import contradictions, independent_violations
from graft.config.conversion import Leaf, Violation, iter_settings, structure
from graft.config.fields import SecretText
from graft.config.problems import ConfigProblem, config_error
from graft.config.settings import Settings
from graft.config.sources import Keys, Origin, SourceContents, SourceValue, read_environment, read_file, read_flags

DEFAULT = Origin("default")
LEAVES: dict[str, Leaf] = {leaf.key: leaf for leaf in iter_settings(Settings)}
"""Every setting by key, in the order of the reference page."""
TOP_LEVEL_KEYS = tuple(key for key in LEAVES if "." not in key)
INVALID_SECRET = "invalid value (secret, not shown)"


@frozen
class Sources:
    """The inputs of `load`, saved for `reload`."""

    files: tuple[str, ...] = ()  # names or http(s) URLs; later ones win
    environ: Mapping[str, str] = field(factory=dict)
    flags: Mapping[str, Any] = field(factory=dict)
    host_name: str = ""
    check: Callable[[Settings], Iterable[Violation]] = field(default=lambda settings: (), eq=False)


@frozen
class Loaded:
    """Settings and their sources. `origins` covers every setting and table entry (`resources.slots.run`)."""

    settings: Settings
    origins: Mapping[str, Origin]
    sources: Sources


class Reloaded(NamedTuple):
    """The result of `reload`: the effective settings, the `changed` keys, and the `refused` keys that need a
    restart.
    """

    loaded: Loaded
    changed: tuple[str, ...]
    refused: tuple[str, ...]


def load(
    files: Sequence[str] = (),
    *,
    environ: Mapping[str, str] | None = None,
    flags: Mapping[str, Any] | None = None,
    host_name: str | None = None,
    check: Callable[[Settings], Iterable[Violation]] = lambda settings: (),
) -> Loaded:
    """Load and validate a member's settings. Blocks while reading files and URLs.

    Args:
        files: Paths or URLs. Later files override earlier ones.
        environ: Variables to read settings and `env:NAME` references from. Empty by default.
        flags: Values or `Flag` objects by key, such as `{"transport.listen_port": 7401}`. None values are ignored.
        host_name: The default for `node_id`.
        check: An additional validator of individual settings.

    Raises:
        InvalidConfig: With every problem found in any source.
        Unreachable: If a URL is temporarily unavailable.
    """
    name = socket.gethostname().partition(".")[0] if host_name is None else host_name
    return read(Sources(tuple(map(str, files)), dict(environ or {}), dict(flags or {}), name, check))


def read(sources: Sources) -> Loaded:
    reads = [
        *(read_file(name, sources.environ) for name in sources.files),
        read_environment(sources.environ, TOP_LEVEL_KEYS),
        read_flags(sources.flags, sources.environ),
    ]
    reads = [resolve_aliases(source) for source in reads]
    problems = [problem for source in reads for problem in source.problems]
    tree, origins, clashes = _merge([*_defaults(sources), *(entry for source in reads for entry in source.entries)])
    settings, violations = structure(tree, Settings)
    problems += clashes
    problems += [locate(violation, origins) for violation in violations]
    valid = _drop_invalid(tree, violations) if settings is None else settings
    if valid is not None:
        more = [*(independent_violations(valid) if problems else contradictions(valid)), *sources.check(valid)]
        problems += [locate(violation, origins) for violation in more]
    if settings is None or problems:
        raise config_error(problems)
    return Loaded(settings, _origins_by_key(origins), sources)


def reload(loaded: Loaded) -> Reloaded:
    """Reread the sources and apply changes to reloadable settings. Blocks like `load`.

    Raises:
        InvalidConfig: If the new configuration is invalid. `loaded` remains usable.
    """
    fresh = read(loaded.sources)
    different = [key for key in LEAVES if value_of(fresh.settings, key) != value_of(loaded.settings, key)]
    changed = tuple(key for key in different if LEAVES[key].meaning.reload)
    refused = tuple(key for key in different if not LEAVES[key].meaning.reload)
    settings = loaded.settings
    for key in changed:
        settings = _replace_setting(settings, LEAVES[key].path, value_of(fresh.settings, key))
    if conflicts := contradictions(settings):  # new values contradict values that need a restart
        raise config_error([locate(violation, {}) for violation in conflicts])
    origins = {
        name: origin for name, origin in fresh.origins.items() if not any(_is_under(name, key) for key in refused)
    }
    old_origins = {
        name: origin for name, origin in loaded.origins.items() if any(_is_under(name, key) for key in refused)
    }
    return Reloaded(Loaded(settings, {**origins, **old_origins}, loaded.sources), changed, refused)


def merge(contents: SourceContents) -> tuple[dict[str, Any], dict[Keys, Origin]]:
    """Return the tree of a single source and the origins of its values. Raises InvalidConfig."""
    tree, origins, clashes = _merge(contents.entries)
    if contents.problems or clashes:
        raise config_error([*contents.problems, *clashes])
    return tree, origins


def value_of(settings: Settings, key: str) -> Any:
    """Look up a setting by its dotted key, such as `transport.listen_port`."""
    value: Any = settings
    for name in key.split("."):
        value = getattr(value, name)
    return value


def _replace_setting(record: Any, path: Keys, value: Any) -> Any:
    name, *rest = path
    return evolve(record, **{name: _replace_setting(getattr(record, name), tuple(rest), value) if rest else value})


def _is_under(name: str, key: str) -> bool:
    return name == key or name.startswith(key + ".")


def _defaults(sources: Sources) -> Iterator[SourceValue]:
    """Yield the defaults that take part in merging: table entries and the host name."""
    for leaf in LEAVES.values():
        if isinstance(leaf.default, dict):
            yield SourceValue(leaf.path, {}, DEFAULT)
            for name, value in leaf.default.items():
                yield SourceValue((*leaf.path, name), value, DEFAULT)
    if sources.host_name:
        yield SourceValue(("node_id",), sources.host_name, Origin("default", "host name"))


def _merge(entries: Sequence[SourceValue]) -> tuple[dict[str, Any], dict[Keys, Origin], list[ConfigProblem]]:
    """Merge the entries into one tree, tracking the origin of each leaf. Later entries win."""
    tree: dict[str, Any] = {}
    origins: dict[Keys, Origin] = {}
    problems = []
    for entry in entries:
        table, blocked = tree, False
        for name in entry.keys[:-1]:
            blocked = blocked or not isinstance(table.setdefault(name, {}), dict)
            table = table[name] if not blocked else {}
        if blocked:
            problems.append(ConfigProblem(str(entry.origin), ".".join(entry.keys), "expected a value, not a table"))
        elif entry.value == {} and isinstance(table.get(entry.keys[-1]), dict):
            continue
        else:
            table[entry.keys[-1]] = dict(entry.value) if isinstance(entry.value, dict) else entry.value
            for overridden in [keys for keys in origins if keys[: len(entry.keys)] == entry.keys]:
                del origins[overridden]
            origins[entry.keys] = entry.origin
    return tree, origins, problems


def _drop_invalid(tree: Mapping[str, Any], violations: Iterable[Violation]) -> Settings | None:
    """Build settings with invalid values reset to their defaults, so that validation can continue."""
    pruned = deepcopy(dict(tree))
    for violation in violations:
        table: Any = pruned
        for name in violation.path[:-1]:
            table = table.get(name) if isinstance(table, dict) else None
        if isinstance(table, dict) and violation.path:
            table.pop(violation.path[-1], None)
    return structure(pruned, Settings)[0]


def locate(violation: Violation, origins: Mapping[Keys, Origin]) -> ConfigProblem:
    """Attach the origin of the offending value, or failing that of a descendant or ancestor."""
    path = violation.path
    descendants = [origin for keys, origin in origins.items() if keys[: len(path)] == path]
    descendants = [candidate for candidate in descendants if candidate.kind != "default"] or descendants
    ancestors = [origins[path[:n]] for n in range(len(path), 0, -1) if path[:n] in origins]
    origin = (descendants or ancestors or [DEFAULT])[0]
    leaf = LEAVES.get(".".join(path))
    hidden = any(candidate.secret for candidate in descendants) or (leaf is not None and leaf.type is SecretText)
    where = "" if origin.kind == "default" else origin.where
    return ConfigProblem(where, ".".join(path), INVALID_SECRET if hidden else violation.message, violation.suggestion)


def _origins_by_key(origins: Mapping[Keys, Origin]) -> dict[str, Origin]:
    named = {".".join(keys): origin for keys, origin in origins.items()}
    for key in LEAVES:
        named.setdefault(key, DEFAULT)
    return named
