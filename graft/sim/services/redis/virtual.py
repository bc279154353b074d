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

_BODY: Final = files(__package__).joinpath("virtual.lua").read_bytes()
_SET_REPLIES: Final = (b"SMEMBERS", b"SUNION", b"SINTER", b"SDIFF", b"SPOP")
_FORWARD: Final = b"return redis.pcall(unpack(ARGV))"
_FORWARD_SET: Final = b"""
local reply = redis.pcall(unpack(ARGV))
if type(reply) ~= 'table' or reply.err then return reply end
local members = {}
for _, member in ipairs(reply) do members[member] = true end
return {set = members}
"""
_SCRIPT_START: Final = b"local redis = virtual(redis, tonumber(table.remove(ARGV))); local server = redis;"
# While a library is loaded, `redis` is another object than in its functions, and Lua's own functions are missing.
_LIBRARY_START: Final = b"""
local function real() return redis end
local redis = {log = redis.log}
local server = redis
function redis.register_function(name, callback)
  local options = callback and {function_name = name, callback = callback} or name
  local original = options.callback
  options.callback = function(keys, arguments)
    setmetatable(redis, {__index = virtual(real(), tonumber(table.remove(arguments)))})
    return original(keys, arguments)
  end
  real().register_function(options)
end;
"""
_LIST_HANDLERS: Final = (
    b"local names = {} for name in pairs(redis.handlers) do names[#names + 1] = name end return names"
)


@cache
def _prelude(start: bytes) -> bytes:
    """Return the Lua code as one line, so that errors in a script keep their line numbers."""
    constants = b"local OFFSET_MS, DEADLINES, REFUSALS = %d, '%b', '%b'" % (OFFSET_MS, DEADLINES, REFUSALS)
    code = b"local function virtual(real, now_ms) %b\n%b\nend %b" % (constants, _BODY, start)
    return b" ".join(line for line in map(bytes.strip, code.splitlines()) if not line.startswith(b"--"))


def _prepend(start: bytes, source: bytes) -> bytes:
    """Insert the prelude at the start of a script, but after its shebang."""
    if not source.startswith(b"#!"):
        return b"%b %b" % (_prelude(start), source)
    shebang, _, body = source.partition(b"\n")
    return b"%b\n%b %b" % (shebang, _prelude(start), body)


def translate_script(source: bytes) -> bytes:
    """Return a script that takes the virtual time, in milliseconds, as a further argument."""
    return _prepend(_SCRIPT_START, source)


def translate_library(source: bytes) -> bytes:
    """Return a library whose functions take the virtual time as a further argument."""
    return _prepend(_LIBRARY_START, source)


def translate_command(command: Command, now_ms: int) -> Command:
    """Return a script call that has the meaning of one of the commands that `list_translated` names."""
    script = translate_script(_FORWARD_SET if command[0].upper() in _SET_REPLIES else _FORWARD)
    return [b"EVAL", script, b"0", *command, b"%d" % now_ms]


def list_translated() -> Command:
    """Return a command whose reply lists the commands that need translation."""
    return [b"EVAL", translate_script(_LIST_HANDLERS), b"0", b"0"]
