"""The environment of a local command, in which the steps of its runs execute. It is never written to disk."""

from __future__ import annotations

import os
import sys
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

import msgspec

from graft.errors import UsageError
from graft.platform import own_logs
from graft.platform.launcher import python_command
from graft.version import __version__

SESSION_VARIABLES: Final = (
    *("_", "SHLVL", "PWD", "OLDPWD", "PS1", "COLUMNS", "LINES", "TERM", "TERM_*", "COLORTERM", "STY", "TMUX*", "VTE_*"),
    *("*SESSION_ID", "SESSION_MANAGER", "WINDOW", "*WINDOWID", "*_WINDOW_ID", "SSH_CLIENT", "SSH_CONNECTION"),
    *("SSH_TTY", "SSH_AUTH_SOCK", "XDG_SESSION_*", "DBUS_*", "GPG_TTY", "INVOCATION_ID", "JOURNAL_STREAM", "GRAFT_*"),
)
"""Variables that vary between terminals. Steps receive them, but they do not count when environments are compared."""

_BOOTSTRAP: Final = "import sys; sys.path[:] = sys.argv[1:] or sys.path; del sys.argv[1:]; from {} import main; main()"


class CallerEnvironment(msgspec.Struct, frozen=True):
    """The process state that a step inherits. Values are bytes, because the system does not require UTF-8."""

    variables: dict[bytes, bytes]
    interpreter: bytes
    import_path: tuple[bytes, ...]  # empty: the interpreter's default
    directory: bytes
    umask: int
    version: str  # the Graft version in that interpreter
    pid: int  # distinguishes commands with equal environments
    overlaps_runs: bool = False  # the command starts parallel runs on purpose, so they take no turns

    def __repr__(self) -> str:
        return f"<environment of process {self.pid}>"  # variables may be secret

    def __hash__(self) -> int:
        return hash((self.pid, self.interpreter))

    @classmethod
    def capture(cls) -> CallerEnvironment:
        """Return the environment of this process."""
        from graft.usercode.importer import is_flow_directory

        umask = os.umask(0o077)
        os.umask(umask)
        try:
            directory = os.getcwdb()
        except FileNotFoundError:
            directory = b"/"
        # A host adds a flow's directory when it loads the flow, unless the user has put it on the path.
        needed = {str(Path(__file__).parents[3]), *os.environ.get("PYTHONPATH", "").split(os.pathsep)}
        path = tuple(os.fsencode(entry) for entry in sys.path if entry in needed or not is_flow_directory(entry))
        variables = dict(os.environb)
        if logs := own_logs.own_logs():
            variables[os.fsencode(own_logs.VARIABLE)] = os.fsencode("\n".join(sorted(logs)))
        return cls(variables, os.fsencode(sys.executable), path, directory, umask, __version__, os.getpid())

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)

    @classmethod
    def decode(cls, data: bytes) -> CallerEnvironment:
        """Decode another process's environment. Raises UsageError if this process cannot run steps in it."""
        try:
            caller = msgspec.msgpack.decode(data, type=cls)
        except ValueError as error:
            raise UsageError(f"the caller's environment is malformed: {error}") from None
        owner = "the process that owns the data directory"
        hint = "wait for that process to exit, or name another directory with --data"
        if caller.version != __version__:  # the worker host protocol is private to a version
            raise UsageError(f"this command is Graft {caller.version}, but {owner} is Graft {__version__}", hint=hint)
        for path in (caller.interpreter, caller.directory):
            if not os.path.exists(path):
                raise UsageError(f"{owner} cannot access {os.fsdecode(path)}, which this run needs", hint=hint)
        return caller

    def host_command(self, package: str = "graft.worker.hosts") -> list[str]:
        """Return the command line of a worker host, or of another `package` with a `__main__`."""
        code = _BOOTSTRAP.format(f"{package}.__main__")
        import_path = map(os.fsdecode, self.import_path)
        return python_command("-u", "-c", code, *import_path, interpreter=os.fsdecode(self.interpreter))

    def host_directory(self) -> Path:
        """Return the working directory of a worker host. The caller's may have been removed since."""
        return Path(os.fsdecode(self.directory) if os.path.isdir(self.directory) else "/")

    def equals_apart_from_pid(self, other: CallerEnvironment) -> bool:
        return self == msgspec.structs.replace(other, pid=self.pid)


def is_session_variable(name: str) -> bool:
    return any(fnmatchcase(name, pattern) if "*" in pattern else name == pattern for pattern in SESSION_VARIABLES)
