"""Translation of commands and scripts, so that a real server follows virtual time and behaves the same in every replay.

A server's clock cannot be set. So each expiry time is stored as the virtual deadline plus `OFFSET_MS`, which the real
clock never reaches, and `RedisDatabase.expire` deletes a key once virtual time has passed its deadline. Shortening real
expiry times as virtual time passes would be simpler, but a lock would then expire on a slow machine.

Scripts set and read expiry times too, so the translation is written in Lua (`virtual.lua`) and prepended to each of
them. A plain command that needs it is sent as a script, which also works inside MULTI. The Lua code reports new
deadlines and unsupported commands by publishing them.
"""

from __future__ import annotations

from functools import cache
from importlib.resources import files
from typing import Final

from graft.sim.services.redis.resp import Command

OFFSET_MS: Final = 10**13  # about 300 years
DEADLINES: Final = b"__graft__:deadlines"
REFUSALS: Final = b"__graft__:refusals"

_SET_REPLIES: Final = (b"SMEMBERS", b"SUNION", b"SINTER", b"SDIFF", b"SPOP")
_FORWARD: Final = b"return redis.pcall(unpack(ARGV))"
_FORWARD_SET: Final = b"""
local reply = redis.pcall(unpack(ARGV))
if type(reply) ~= 'table' or reply.err then return reply end
local members = {}
for _, member in ipairs(reply) do members[member] = true end
return {set = members}
"""


@cache
def _prelude() -> bytes:
    """Return the Lua code as one line, so that errors in a script keep their line numbers."""
    constants = b"local OFFSET_MS, DEADLINES, REFUSALS = %d, '%b', '%b'" % (OFFSET_MS, DEADLINES, REFUSALS)
    lines = map(bytes.strip, files(__package__).joinpath("virtual.lua").read_bytes().splitlines())
    return b" ".join([constants, *(line for line in lines if not line.startswith(b"--"))])


def _prepend(code: bytes, source: bytes) -> bytes:
    """Insert code at the start of a script, but after its shebang."""
    if not source.startswith(b"#!"):
        return b"%b %b" % (code, source)
    shebang, _, body = source.partition(b"\n")
    return b"%b\n%b %b" % (shebang, code, body)


def translate_script(source: bytes) -> bytes:
    """Return a script that takes the virtual time, in milliseconds, as a further argument."""
    return _prepend(_prelude() + b" start(ARGV);", source)


def translate_library(source: bytes) -> bytes:
    """Return a library whose functions take the virtual time as a further argument."""
    return _prepend(_prelude() + b";", source)


def translate_command(command: Command, now_ms: int) -> Command:
    """Return a script call that has the meaning of one of the commands that `list_translated` names."""
    script = translate_script(_FORWARD_SET if command[0].upper() in _SET_REPLIES else _FORWARD)
    return [b"EVAL", script, b"0", *command, b"%d" % now_ms]


def list_translated() -> Command:
    """Return a command whose reply lists the commands that need translation."""
    script = b" local names = {} for name in pairs(handlers) do table.insert(names, name) end return names"
    return [b"EVAL", _prelude() + script, b"0"]
