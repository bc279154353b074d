"""Makes the kernel look older to each Python process that has this directory on its `PYTHONPATH`.

Landlock then reports an earlier version, and rejects the rights of later ones as that version does. The real kernel
enforces the rest.
"""

import errno
import json
import os
import struct

from graft.platform import landlock

CREATE_RULESET = 444
SECCOMP = {"x86_64": 317, "aarch64": 277}[os.uname().machine]
# For files, the network and scopes: the number of rights from each version on, according to `linux/landlock.h`.
RIGHTS = ({1: 13, 2: 14, 3: 15, 5: 16, 9: 17}, {4: 2, 10: 4}, {6: 2})

KERNEL = json.loads(os.environ["EMULATED_KERNEL"])
real_system_call = landlock.system_call


def system_call(number, *arguments):
    if number == SECCOMP and not KERNEL["has_seccomp"]:
        return -errno.ENOSYS
    if number == CREATE_RULESET:
        if not KERNEL["abi"]:
            return -errno.ENOSYS
        if not arguments[0]:
            return KERNEL["abi"]
        requested = struct.unpack("=QQQ", arguments[0])
        for rights, counts in zip(requested, RIGHTS, strict=True):
            if rights >> max((count for abi, count in counts.items() if abi <= KERNEL["abi"]), default=0):
                return -errno.EINVAL
        if requested[2] and KERNEL["rejects_scopes"]:
            return -errno.EINVAL
    return real_system_call(number, *arguments)


landlock.system_call = system_call
