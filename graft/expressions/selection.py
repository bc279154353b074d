"""Selection before decoding: an expression pays only for the fields and elements that it reads.

Otherwise every item of a map would decode all params for `params.subject`, and all results of another map for
`first.out[index]`. `Reads` finds the chains of keys that follow each variable, and evaluates the computed ones. A
lookup with a `select` method then returns just those entries (`graft.plan.parts`).

Invariant: a selection only saves work. A lookup may return more than was selected, and in any doubt returns the whole.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

import msgspec

from graft.errors import ExpressionError
from graft.expressions.budget import Strictness
from graft.expressions.program import Program, compile_tree
from graft.expressions.trees import Tree, children, walk
from graft.plan.calls import ARGUMENTS, JOURNAL
from graft.plan.parts import Part, Selection, pick
from graft.plan.spilled import MARK, decode_stored
from graft.plan.tags import PARAM, TAG, view
from graft.utilities.caches import cache_by_identity

MIN_SPLIT_BYTES: Final = 2048  # Smaller JSON is decoded whole, which is faster.
MAX_INDEXES_IN_KEY: Final = 4  # Each can double the number of times that the innermost key is evaluated.

_LENGTH: Final = object()  # the last key of a chain that is the argument of `len`
_split: Final = msgspec.json.Decoder(list[msgspec.Raw] | dict[str, msgspec.Raw]).decode

Lookup = Callable[[str], Any]
Chain = tuple[Any, ...]
"""The keys that follow a variable. A computed one is a `Program`."""


def is_selectable(name: str) -> bool:
    """Return whether a variable is a stored value, which does not change while a step reads it."""
    head, _, attribute = name.partition(".")
    if attribute:
        return attribute in ("out", "errors") and head != "secrets"
    return name not in ("run", "state", ARGUMENTS, JOURNAL)


def select_variable(lookup: Lookup, name: str, selection: Selection) -> Any:
    """Look up a variable, or only its selected parts if the lookup can."""
    select = getattr(lookup, "select", None)
    return lookup(name) if select is None else select(name, selection)


class Reads:
    """The parts of their variables that some expressions read. Raises ExpressionError for a malformed tree."""

    def __init__(self, trees: Iterable[Tree]) -> None:
        chains: dict[str, list[Chain]] = defaultdict(list)
        for tree in trees:
            for name, chain in _find_chains(tree, ()):
                chains[name].append(chain)
        self._chains = {name: found for name, found in chains.items() if all(found) and is_selectable(name)}

    def selection(self, name: str, evaluate: Callable[[Program], Any], *, has_lengths: bool = True) -> Selection:
        """Return what is read of a variable. Without `has_lengths`, `len` reads its whole argument."""
        if name not in self._chains:
            return None
        root: dict[str | int, Any] = {name: {}}
        for chain in self._chains[name]:
            parent = root
            last: str | int = name
            for key in chain:
                if parent[last] is None or (key is _LENGTH and has_lengths):
                    break
                if type(key) is Program:
                    with suppress(ExpressionError):
                        key = view(evaluate(key))
                if type(key) not in (str, int) or key == TAG:
                    parent[last] = None
                    break
                parent = parent[last]
                last = key
                parent.setdefault(last, {})
            else:
                parent[last] = None
        selection: Selection = root[name]
        return selection


@cache_by_identity
def reads_of(tree: Tree) -> Reads:
    return Reads([tree])


def selecting(reads: Reads, lookup: Lookup, source: Lookup | None = None, *, is_portable: bool = False) -> Lookup:
    """Return a lookup of only what some expressions read. It selects from `source`, if `lookup` is a wrapper of that.

    With `is_portable`, the values suit a process that knows no parts: they can be `padded`, and a job may replace the
    paths in them.
    """

    def evaluate_key(program: Program) -> Any:
        variables = selecting(reads_of(program.tree), lookup, source)

        def checked(name: str) -> Any:
            value = variables(name)
            data = msgspec.json.encode(value)
            if MARK in data or (is_portable and b"/" in data):
                raise ExpressionError("the key is not known yet")
            return value

        return program(checked, strictness=Strictness.LENIENT)

    def look_up(name: str) -> Any:
        selection = reads.selection(name, evaluate_key, has_lengths=not is_portable)
        if selection is None:
            return lookup(name)
        value = select_variable(source or lookup, name, selection)
        if is_portable and name == "params":  # The others may be secrets, which another machine must not get.
            return Part({key: value[key] for key in selection if key in value}, len(value), is_list=False)
        return value

    return look_up


def _find_chains(tree: Tree, chain: Chain) -> Iterator[tuple[str, Chain]]:
    """Yield each use of a variable with the keys that follow it. `chain` follows the tree itself."""
    others: Iterable[Tree] = ()
    match tree:
        case ("var", name):
            yield name, chain
        case ("attr", inner, key) | ("index", inner, ("const", key)):
            yield from _find_chains(inner, (key, *chain))
        case ("index", inner, key):
            subtrees = list(walk(key))
            indexes = sum(subtree[0] == "index" for subtree in subtrees)
            is_known = indexes <= MAX_INDEXES_IN_KEY and not any(map(_is_unknown, subtrees))
            yield from _find_chains(inner, (compile_tree(key), *chain) if is_known else ())
            others = (key,)
        case ("call", "len", (inner,), ()) if inner != ("var", "params"):  # Validators may add params.
            yield from _find_chains(inner, (_LENGTH,))
        case ("python", operation, _, _):  # It has its own rules for keys and lengths.
            others = children(operation)
        case _:
            others = children(tree)
    for other in others:
        yield from _find_chains(other, ())


def _is_unknown(tree: Tree) -> bool:
    """Return whether a subtree has no value before its expression is evaluated, or may have another one by then."""
    return bool(tree[0] == "local" or (tree[0] == "var" and not is_selectable(tree[1])))


class StoredJson:
    """Stored JSON that is split into its entries once, and decoded an entry at a time."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self._large_entries: dict[int, StoredJson] = {}  # by the `id` of their `Raw`
        self._aliases: dict[str, str] = {}  # see `field_view`

    @cached_property
    def _entries(self) -> list[msgspec.Raw] | dict[str, msgspec.Raw] | None:
        """The entries of the value, or of its view if it is a tag. None if it must be read whole."""
        entries = _split_container(self.data)
        if not isinstance(entries, dict) or TAG not in entries:
            return entries
        body = _split_container(bytes(entries[TAG]))
        if not isinstance(body, dict) or "value" not in body or "length" in body:
            return None
        self._aliases = msgspec.json.decode(body.get(PARAM, b"{}"))
        return StoredJson(bytes(body["value"]))._entries

    def select(self, selection: Selection, *, gradually: bool = False) -> Any:
        """Decode the selected parts. For `gradually`, see `decode_stored`."""

        def read(entry: msgspec.Raw, inner: Selection) -> Any:
            if inner is None or len(entry) < MIN_SPLIT_BYTES:
                return decode_stored(bytes(entry), gradually=gradually)
            if id(entry) not in self._large_entries:
                self._large_entries[id(entry)] = StoredJson(bytes(entry))
            return self._large_entries[id(entry)].select(inner, gradually=gradually)

        part = None
        if selection is not None and self._entries is not None and selection.keys().isdisjoint(self._aliases):
            part = pick(self._entries, selection, read)
        return decode_stored(self.data, gradually=gradually) if part is None else part


def _split_container(data: bytes) -> list[msgspec.Raw] | dict[str, msgspec.Raw] | None:
    return _split(data) if data.startswith((b"[", b"{")) and not data.startswith(MARK) else None


class JsonCache:
    """Recently split JSON of up to `max_bytes`, from which the next item of a map will select too."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._size = 0
        self._values: dict[Hashable, StoredJson] = {}

    def get(self, key: Hashable) -> StoredJson | None:
        return self._values.get(key)

    def put(self, key: Hashable, data: bytes) -> StoredJson:
        value = StoredJson(data)
        if len(data) <= self._max_bytes:
            self._size += len(data)
            if self._size > self._max_bytes:
                self._values = {}
                self._size = len(data)
            self._values[key] = value
        return value

    def select(self, data: bytes, selection: Selection) -> Any:
        """Decode the selected parts of JSON. It is cached by its content, so no entry can be stale."""
        if selection is None or len(data) < MIN_SPLIT_BYTES:
            return decode_stored(data)
        key = (len(data), data[:64], data[-64:])  # A comparison is much faster than a hash of it all.
        known = self.get(key)
        if known is None or known.data != data:
            known = self.put(key, data)
        return known.select(selection)
