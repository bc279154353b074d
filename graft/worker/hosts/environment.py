"""The environment variables and user account of worker hosts.

The member's environment may hold its key passphrase, discovery tokens and other flows' secrets. Steps can read
everything that their host can, so hosts inherit only an allowlist.
"""

from __future__ import annotations

import grp
import os
import pwd
from collections.abc import Mapping
from fnmatch import fnmatchcase
from pathlib import Path

from attrs import frozen

from graft import version
from graft.errors import UsageError

ALLOWED = (
    "PATH",
    "HOME",
    "USER",
    "LOGNAME",
    "SHELL",
    "LANG",
    "LANGUAGE",
    "LC_*",
    "TZ",
    "TMPDIR",
    "PYTHONPATH",
    "VIRTUAL_ENV",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    *("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"),
    *("http_proxy", "https_proxy", "all_proxy", "no_proxy"),
)
DENIED = ("GRAFT_*",)  # the member's own settings
CONFIGURED_ENVIRONMENT = (
    "the server's configured environment: basic variables such as PATH and HOME, "
    "and those named in `resources.worker_environment`"
)


@frozen
class HostUser:
    """The user that hosts run as."""

    uid: int
    gid: int
    groups: tuple[int, ...]
    variables: Mapping[str, str]  # HOME, USER and the like


def resolve_user(user: str | None, group: str | None) -> HostUser | None:
    """Return the user that hosts must switch to, or None if no switch is needed.

    Raises UsageError if the user or group does not exist, or the member lacks the privilege to switch.
    """
    if user is None and group is None:
        return None
    try:
        entry = pwd.getpwuid(os.geteuid()) if user is None else find_user(user)
        gid = entry.pw_gid if group is None else _group(group)
    except KeyError as error:
        raise UsageError(f"worker hosts cannot be started: {error.args[0]}") from None
    if os.geteuid() != 0:
        if (entry.pw_uid, gid) == (os.geteuid(), os.getegid()):
            return None
        raise UsageError(
            f"worker hosts cannot run as {entry.pw_name} ({entry.pw_uid}:{gid}): only root may change its user",
            hint=f"start graft as root or as {entry.pw_name}, or unset the worker user",
        )
    groups = tuple(os.getgrouplist(entry.pw_name, gid))
    variables = {"HOME": entry.pw_dir, "USER": entry.pw_name, "LOGNAME": entry.pw_name, "SHELL": entry.pw_shell}
    return HostUser(entry.pw_uid, gid, groups, variables)


def find_user(name: str) -> pwd.struct_passwd:
    """Look up a user by name or UID. Raises KeyError with a user-facing message."""
    try:
        return pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
    except KeyError:
        raise KeyError(f"there is no user {name}") from None


def _group(name: str) -> int:
    try:
        return int(name) if name.isdecimal() else grp.getgrnam(name).gr_gid
    except KeyError:
        raise KeyError(f"there is no group {name}") from None


def switch_user(user: HostUser) -> None:
    """Switch user permanently. The caller must exit on OSError, or steps would run as root."""
    os.setgroups(user.groups)
    os.setregid(user.gid, user.gid)
    os.setreuid(user.uid, user.uid)  # setting the real ID also sets the saved one


def host_environment(
    parent: Mapping[str, str], passed: tuple[str, ...], configured: Mapping[str, str], identity: HostUser | None
) -> dict[bytes, bytes]:
    """Build a host's environment from the allowlist, the `passed` patterns and the `configured` variables."""
    inherited = {name: value for name, value in parent.items() if _matches(name, ALLOWED) or _matches(name, passed)}
    inherited = {name: value for name, value in inherited.items() if not _matches(name, DENIED)}
    if identity is not None:
        inherited |= identity.variables
    return with_graft_on_path({**inherited, **configured})


def with_graft_on_path(variables: Mapping[str, str]) -> dict[bytes, bytes]:
    """Encode `variables`, extending PYTHONPATH if Graft runs from a source checkout."""
    encoded = {os.fsencode(name): os.fsencode(value) for name, value in variables.items()}
    root = os.fsencode(Path(version.__file__).parent.parent)
    paths = [entry for entry in encoded.get(b"PYTHONPATH", b"").split(os.pathsep.encode()) if entry]
    if root not in paths and b"site-packages" not in root:
        encoded[b"PYTHONPATH"] = os.pathsep.encode().join([*paths, root])
    return encoded


def _matches(name: str, patterns: tuple[str, ...]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)
