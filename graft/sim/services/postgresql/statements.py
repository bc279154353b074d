"""The role of each SQL statement in a transaction, by its leading keywords.

This is only as much of PostgreSQL's grammar as is needed to find where transactions end. Whether one has written
anything is a question for the server, since any SELECT may call a function that writes.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import Enum, auto
from itertools import pairwise
from typing import Final, NamedTuple


class Role(Enum):
    BEGIN = auto()
    COMMIT = auto()
    ROLLBACK = auto()
    ROLLBACK_TO = auto()
    SESSION = auto()  # changes no data, and may behave differently in a transaction block
    DATA = auto()
    SELF_COMMITTING = auto()  # outside a transaction block, it may commit before the client asks
    SERVER_WIDE = auto()  # reaches beyond the simulation's database


CONTROL: Final = (Role.BEGIN, Role.COMMIT, Role.ROLLBACK, Role.ROLLBACK_TO)

_SESSION: Final = "close deallocate declare discard listen lock prepare release reset savepoint set show unlisten"
_ROLES: Final = {
    **dict.fromkeys(("begin", "start"), Role.BEGIN),
    **dict.fromkeys(("commit", "end"), Role.COMMIT),
    **dict.fromkeys(("rollback", "abort"), Role.ROLLBACK),
    **dict.fromkeys(("", *_SESSION.split()), Role.SESSION),
    **dict.fromkeys(("call", "do", "vacuum", "cluster", "reindex"), Role.SELF_COMMITTING),
    **dict.fromkeys(("prepare transaction", "commit prepared", "rollback prepared"), Role.SERVER_WIDE),
    **{
        f"{verb} {noun}": Role.SERVER_WIDE
        for verb in ("create", "alter", "drop")
        for noun in ("database", "tablespace", "system", "subscription")
    },
}
_SHARED_OBJECTS: Final = frozenset(("on", noun) for noun in ("database", "tablespace", "parameter"))
_CATALOGS: Final = frozenset({"pg_catalog", "pg_type"})
_TOKEN: Final = re.compile(
    rb"""
    --[^\n]* | (?P<comment>/\*)
    | [eE]'(?:[^'\\]|\\.|'')*+' | '[^']*' | "[^"]*"
    | (?P<tag>\$(?:[A-Za-z_\x80-\xff][\w\x80-\xff]*)?\$) .*? (?P=tag)
    | (?P<word>[A-Za-z_\x80-\xff][\w$\x80-\xff]*) | (?P<mark>[;()])
    """,
    re.VERBOSE | re.DOTALL,
)
_COMMENT_MARK: Final = re.compile(rb"/\*|\*/")


class Statement(NamedTuple):
    """A statement, and its words in lower case, without those in quotes and comments."""

    sql: bytes
    words: tuple[str, ...]
    role: Role

    @property
    def is_chained(self) -> bool:
        return self.words[-2:] == ("and", "chain")

    @property
    def uses_tables(self) -> bool:
        """Whether it may use the user's tables, unlike what drivers send to set up or to test a connection."""
        if self.role not in (Role.DATA, Role.SELF_COMMITTING) or not _CATALOGS.isdisjoint(self.words):
            return False
        return self.words[:1] != ("select",) or "from" in self.words

    @property
    def changes_roles(self) -> bool:
        """Whether it changes roles or privileges that all databases of the server share."""
        verb, noun, following = (*self.words, "", "", "")[:3]
        if verb in ("grant", "revoke"):
            return "on" not in self.words or not _SHARED_OBJECTS.isdisjoint(pairwise(self.words))
        if verb in ("create", "alter", "drop") and noun in ("role", "user", "group"):
            return (noun, following) != ("user", "mapping")
        return verb in ("drop", "reassign") and noun == "owned"

    @property
    def creates_temporary(self) -> bool:
        return self.words[:1] == ("create",) and not {"temp", "temporary"}.isdisjoint(self.words[:4])


def split_statements(sql: bytes) -> list[Statement]:
    """Return the statements of a query, of which there is at least one."""
    statements = []
    words: list[str] = []
    start = 0
    depth = 0
    for token in _tokens(sql):
        if token["word"]:
            words.append(token["word"].decode("latin-1").lower())
        elif token["mark"] != b";":
            depth += 1 if token["mark"] == b"(" else -1
        elif depth <= 0 and words and not _is_in_function_body(words):
            statements.append(_statement(sql[start : token.end()], words))
            words = []
            start = token.end()
    if words or not statements:
        statements.append(_statement(sql[start:], words))
    return statements


def _tokens(sql: bytes) -> Iterator[re.Match[bytes]]:
    """Yield the words, semicolons and parentheses."""
    position = 0
    while token := _TOKEN.search(sql, position):
        position = _skip_comment(sql, token.start()) if token["comment"] else token.end()
        if token["word"] or token["mark"]:
            yield token


def _skip_comment(sql: bytes, start: int) -> int:
    depth = 0
    for mark in _COMMENT_MARK.finditer(sql, start):
        depth += 1 if mark[0] == b"/*" else -1
        if not depth:
            return mark.end()
    return len(sql)


def _is_in_function_body(words: list[str]) -> bool:
    """Return whether a BEGIN ATOMIC is still open. Each CASE has an END too."""
    return words[0] == "create" and ("begin", "atomic") in pairwise(words) and words.count("end") <= words.count("case")


def _statement(sql: bytes, words: list[str]) -> Statement:
    role = _ROLES.get(" ".join(words[:2])) or _ROLES.get("".join(words[:1]), Role.DATA)
    if role is Role.ROLLBACK and "to" in words[:3]:
        role = Role.ROLLBACK_TO
    elif role is Role.DATA and "concurrently" in words:
        role = Role.SELF_COMMITTING
    return Statement(sql, tuple(words), role)
