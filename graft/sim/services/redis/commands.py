"""The classification of Redis commands, for the most part by the server's own flags."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from graft.sim.services.redis.resp import Command

_UNFLAGGED_WRITES: Final = ("EVAL", "EVALSHA", "FCALL", "PUBLISH", "SPUBLISH")
_UNFLAGGED_READS: Final = ("EVAL_RO", "EVALSHA_RO", "FCALL_RO", "WATCH")
_ADMIN_READS: Final = ("CONFIG GET", "CLIENT LIST", "SLOWLOG GET", "SLOWLOG LEN", "LASTSAVE", "ROLE")
_UNSUPPORTED: Final = (
    # These break the rule of one reply for each request.
    *("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE"),
    *("CLIENT REPLY", "CLIENT TRACKING", "SCRIPT DEBUG"),
    # This one makes the server, which is not confined, connect to another.
    "MIGRATE",
)


class CommandTable:
    """The commands of one server, by names such as `SET` and `CONFIG GET`.

    Attributes:
        writes: Those that may change data.
        reads: Those that only read data.
        blocking: Those that may wait for another client.
        unsupported: Those that the proxy refuses.
        translated: Those that `virtual.translate_command` must translate.
    """

    def __init__(self, descriptions: Sequence[Any], translated: Sequence[bytes]) -> None:
        """Read the replies to COMMAND and to `virtual.list_translated`."""
        subcommands = [subcommand for description in descriptions for subcommand in description[9]]
        self._flags = {
            name.decode().upper().replace("|", " "): flags for name, _, flags, *_ in (*descriptions, *subcommands)
        }
        self.writes = self._flagged(b"write").union(_UNFLAGGED_WRITES)
        self.reads = self._flagged(b"readonly").union(_UNFLAGGED_READS)
        self.blocking = self._flagged(b"blocking").union(["WAIT", "WAITAOF"])
        self.unsupported = self._flagged(b"admin").difference(_ADMIN_READS).union(_UNSUPPORTED)
        self.translated = {name.decode() for name in translated}.intersection(self._flags)

    def _flagged(self, flag: bytes) -> set[str]:
        return {name for name, flags in self._flags.items() if flag in flags}

    def name_of(self, command: Command) -> str:
        """Return the name of a command, with its subcommand if it has one."""
        words = [word[:64].decode(errors="replace").upper() for word in command[:2]]
        return " ".join(words) if " ".join(words) in self._flags else words[0]
