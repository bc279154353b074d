"""The privileges for running steps as another user, and a launcher that gives them up.

The launcher is this file, run as a script by an isolated interpreter. A program cannot be trusted to switch users
itself: Python executes files from the user's home and virtual environment, which steps can write, before any of Graft's
code. `subprocess.Popen(user=…)` would pass ambient capabilities on.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

CAPABILITIES = {"CHOWN": 0, "DAC_OVERRIDE": 1, "FOWNER": 3, "KILL": 5, "SETGID": 6, "SETUID": 7}  # bit numbers
_CAPABILITY_VERSION_3 = 0x20080522
_PR_CAPBSET_DROP, _PR_SET_NO_NEW_PRIVS = 24, 38


def missing_capabilities() -> list[str]:
    """Return those of `CAPABILITIES` that this process lacks. On a system without capabilities, root has them all."""
    try:
        with open("/proc/self/status", "rb") as status:
            effective = int(status.read().partition(b"\nCapEff:")[2].split()[0], 16)
    except OSError, IndexError:
        effective = -1 if os.geteuid() == 0 else 0
    return [name for name, bit in CAPABILITIES.items() if not effective >> bit & 1]


def enforce_permissions() -> None:
    """Give up CAP_DAC_OVERRIDE, with which root ignores file permissions, in this thread and all that it starts.

    This does nothing on a system without capabilities. Raises OSError.
    """
    if sys.platform != "linux" or "DAC_OVERRIDE" in missing_capabilities():
        return
    import ctypes

    libc, bit = ctypes.CDLL(None, use_errno=True), CAPABILITIES["DAC_OVERRIDE"]
    libc.prctl.argtypes = (ctypes.c_int, *[ctypes.c_ulong] * 4)
    header, sets = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0), (ctypes.c_uint32 * 6)()
    # Root would regain it in the next program. The first way to prevent that needs CAP_SETPCAP.
    may_regain = libc.prctl(_PR_CAPBSET_DROP, bit, 0, 0, 0) and libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    if not (may_regain or libc.capget(header, sets)):
        sets[:3] = [mask & ~(1 << bit) for mask in sets[:3]]  # effective, permitted and inheritable
        if not libc.capset(header, sets):
            return
    raise OSError(ctypes.get_errno(), "cannot drop CAP_DAC_OVERRIDE")


def command_as(uid: int, gid: int, groups: Sequence[int], command: Sequence[str]) -> tuple[str, ...]:
    """Return a command line that executes `command` as a user, without capabilities."""
    return (sys.executable, "-I", "-S", __file__, ",".join(map(str, (uid, gid, *groups))), *command)


def _launch(ids: str, *command: str) -> None:
    import ctypes

    uid, gid, *groups = map(int, ids.split(","))
    try:
        os.setgroups(groups)
        os.setregid(gid, gid)
        os.setreuid(uid, uid)  # setting the real ID also sets the saved one
        if sys.platform == "linux":  # which clears capabilities by itself only if the previous user was root
            header, empty_sets = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0), (ctypes.c_uint32 * 6)()
            if ctypes.CDLL(None, use_errno=True).capset(header, empty_sets):
                raise OSError(ctypes.get_errno(), "cannot drop capabilities")
        os.execv(command[0], command)
    except OSError as error:
        sys.exit(f"graft: cannot run {command[0]} as the user {uid}: {error.strerror}")


if __name__ == "__main__":
    _launch(*sys.argv[1:])
