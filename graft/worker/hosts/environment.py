"""The environment variables and user account of worker hosts.

The member's environment may hold its key passphrase, discovery tokens and other flows' secrets. Steps can read
everything that their host can, so hosts inherit only an allowlist.
"""

from __future__ import annotations

import grp
import os
import pwd
import re
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

from attrs import frozen

from graft import version
from graft.errors import UsageError
from graft.platform.privileges import command_as, missing_capabilities
from graft.worker.cache.values import IGNORE_VARIABLE
from graft.worker.failures import YIELD_VARIABLE

PROXIES = ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "http_proxy", "https_proxy", "all_proxy")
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
    *PROXIES,
    *("NO_PROXY", "no_proxy"),
)
MAX_UID = 2**31 - 1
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

    def command(self, command: Sequence[str]) -> tuple[str, ...]:
        """Return a command line that executes `command` as this user."""
        return command_as(self.uid, self.gid, self.groups, command)

    def blob_directory(self, store: Path) -> Path:
        """Return the directory that this user's hosts use instead of the member's blob store."""
        return store.with_name(f"{store.name}-{self.uid}")


def resolve_user(user: str | None, group: str | None) -> HostUser | None:
    """Return the user that hosts must switch to, or None if no switch is needed.

    Raises UsageError if the user or group does not exist, or the member lacks the privilege to switch.
    """
    if user is None and group is None:
        return None
    try:
        target = describe_user(user, group)
    except KeyError as error:
        raise UsageError(f"worker hosts cannot be started: {error.args[0]}") from None
    missing = missing_capabilities()
    is_own = target.uid == os.geteuid() and (group is None or target.gid == os.getegid())
    if is_own and (missing or target.uid == 0):  # Otherwise the switch drops the member's capabilities.
        return None
    if not missing:
        return target
    raise UsageError(
        f"worker hosts cannot run as {target.variables['USER']} ({target.uid}:{target.gid}): "
        f"the member lacks {', '.join(f'CAP_{name}' for name in missing)}",
        hint="grant these capabilities (`AmbientCapabilities` in systemd), start graft as root, or unset `worker_user`",
    )


def describe_user(user: str | None, group: str | None) -> HostUser:
    """Look up a user and its groups. Raises KeyError with a user-facing message."""
    entry = find_user(user or str(os.geteuid()))
    gid = entry.pw_gid if group is None else _group(group)
    groups = tuple(os.getgrouplist(entry.pw_name, gid))
    variables = {"HOME": entry.pw_dir, "USER": entry.pw_name, "LOGNAME": entry.pw_name, "SHELL": entry.pw_shell}
    return HostUser(entry.pw_uid, gid, groups, variables)


def find_user(name: str) -> pwd.struct_passwd:
    """Look up a user by name or UID. A UID needs no account. Raises KeyError with a user-facing message."""
    try:
        return pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
    except KeyError, ValueError:
        if name.isdecimal() and int(name) <= MAX_UID:
            return pwd.struct_passwd((name, "", int(name), int(name), "", "/", "/bin/sh"))
        raise KeyError(f"there is no user {name}") from None


def _group(name: str) -> int:
    try:
        return int(name) if name.isdecimal() else grp.getgrnam(name).gr_gid
    except KeyError:
        raise KeyError(f"there is no group {name}") from None


def host_environment(
    parent: Mapping[str, str], passed: tuple[str, ...], configured: Mapping[str, str], identity: HostUser | None
) -> dict[bytes, bytes]:
    """Build a host's environment from the allowlist, the `passed` patterns and the `configured` variables."""
    inherited = {name: value for name, value in parent.items() if _matches(name, ALLOWED) or _matches(name, passed)}
    inherited = {name: value for name, value in inherited.items() if not _matches(name, DENIED)}
    # These are the settings of the member that hosts apply.
    inherited |= {name: parent[name] for name in (YIELD_VARIABLE, IGNORE_VARIABLE) if name in parent}
    if identity is not None:
        inherited |= identity.variables
    return with_graft_on_path({**inherited, **configured})


def proxies_without_passwords(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the proxy variables that have a password, without their credentials. The scheme is optional."""
    matches = {name: re.fullmatch(r"(\w+://)?+[^:]*:.*@(.*)", variables.get(name, "")) for name in PROXIES}
    return {name: match.expand(r"\1\2") for name, match in matches.items() if match}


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
