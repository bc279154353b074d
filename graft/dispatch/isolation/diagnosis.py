"""Detection of settings and file modes that give steps too much access, or too little."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from graft import version
from graft.config import Settings
from graft.config.conversion import structure
from graft.config.executors import ExecutorSettings
from graft.config.namespaces import namespace_settings
from graft.namespaces import DEFAULT_NAMESPACE
from graft.platform.pem import is_pem_text
from graft.storage.directory import Layout
from graft.worker.hosts.environment import HostUser, describe_user, host_environment

READ, WRITE, SEARCH = 4, 2, 1
NO_WORKER_USER: Final = (
    "steps run as the member's user, so they can use its keys, store and control socket; set `resources.worker_user`"
)


def isolation_warnings(settings: Settings, private_files: Sequence[str] = ()) -> Iterator[str]:
    """Yield the weaknesses of a member's set-up on this machine. Access control lists are not considered.

    `private_files` are the settings files, and the secrets that they refer to.
    """
    if settings.security.plaintext:
        yield "`security.plaintext` gives full access to every process that can connect, including steps"
    if not settings.resources.may_run_steps:
        return
    if "*" in settings.resources.worker_environment:
        yield "`*` in `resources.worker_environment` passes the member's credentials to steps; list the variables"
    yield from _check_executors(settings)
    if not (fallback := settings.resources.worker_user):
        yield NO_WORKER_USER
        return
    names = {name: own.worker_user or fallback for name, own in namespace_settings(settings.namespaces).items()}
    owners: dict[int, str] = {}
    for namespace, name in ({DEFAULT_NAMESPACE: fallback} | names).items():
        try:
            user = describe_user(name, None)
        except KeyError as error:
            yield f"the steps of the namespace {namespace} cannot start: {error.args[0]}"
            continue
        if (owner := owners.setdefault(user.uid, namespace)) == namespace:
            yield from (f"the worker user {name} {text}" for text in _check_user(settings, private_files, user))
        else:
            yield (
                f"the namespaces {owner} and {namespace} share the user {name}, so their steps can read each other's "
                f"secrets and files; set `namespaces.{namespace}.worker_user`"
            )


def access_warnings(settings: Settings) -> Iterator[str]:
    """Yield a warning for each path that steps need, but that their users cannot reach."""
    if not settings.resources.may_run_steps:
        return
    names = {
        settings.resources.worker_user,
        *(own.worker_user for own in namespace_settings(settings.namespaces).values()),
    }
    needed = {
        "Python": Path(sys.executable),
        "Graft's installation": Path(version.__file__).parent,
        "the data directory": Path(settings.storage.directory).resolve().parent,  # the member opens the rest
    }
    for subject, path in needed.items():
        if blocked := {name: obstacle for name in sorted(names - {""}) if (obstacle := _find_obstacle(name, path))}:
            yield (
                f"steps that run as {', '.join(blocked)} cannot reach {subject}; "
                f"move it, or give them execute permission on {min(blocked.values())}"
            )


def environment_warnings(settings: Settings) -> Iterator[str]:
    """Yield a warning for each executor that should pass one of this process's variables to jobs, but cannot."""
    if not settings.resources.may_run_steps:
        return
    visible = set(map(os.fsdecode, host_environment(os.environ, settings.resources.worker_environment, {}, None)))
    visible.update(*(own.environment for own in namespace_settings(settings.namespaces).values()))
    hidden = sorted(variable for variable in os.environ.keys() - visible if not variable.startswith("GRAFT_"))
    for name, table in settings.executors.items():
        common, _ = structure({"pass_environment": table.get("pass_environment", [])}, ExecutorSettings)
        patterns = common.pass_environment if common else ()
        if withheld := [variable for variable in hidden if any(fnmatchcase(variable, text) for text in patterns)]:
            yield (
                f"`executors.{name}.pass_environment` selects {', '.join(withheld)}, which jobs will not get; "
                "list them in `resources.worker_environment` or a namespace's `environment`, "
                "where that namespace's other steps see them too"
            )


def _find_obstacle(name: str, path: Path) -> Path | None:
    """Return the first component of `path` that a user may not traverse or execute."""
    with suppress(KeyError, OSError):
        user, path = describe_user(name, None), path.resolve()
        for component in (*reversed(path.parents), path):
            if user.uid != 0 and not _permits(user, component, SEARCH):
                return component
    return None


def _check_executors(settings: Settings) -> Iterator[str]:
    for name, table in settings.executors.items():
        if isinstance(table, dict):
            kind = table.get("type", name)
            if kind == "slurm" or (kind == "dask" and not table.get("address")):
                yield f"the executor {name} runs jobs as the member's user; allow it only for trusted namespaces"


def _check_user(settings: Settings, private_files: Sequence[str], user: HostUser) -> Iterator[str]:
    if user.uid == 0:
        yield "is root; choose an unprivileged user"
        return
    data = Path(settings.storage.directory)
    encryption = settings.encryption
    https_keys = (settings.web.key_file, settings.webhooks.key_file, settings.observability.key_file)
    files = (settings.security.key_file, *https_keys, encryption.key_file, encryption.vault_token_file)
    keys = [Path(file) for file in files if file and not is_pem_text(file)]
    if settings.security.ca_file and not is_pem_text(settings.security.ca_file):
        keys += sorted(Path(settings.security.ca_file).parent.glob("*.key"))
    for path in dict.fromkeys((*keys, *map(Path, private_files), Layout(data).data)):
        if _may_access(user, path, READ):
            yield f"can read {path}; make it private to the member"
    for path in dict.fromkeys((data, Path(version.__file__).parent, *(key.parent for key in keys))):
        if _may_access(user, path, WRITE):
            yield f"can modify {path}; change its owner or mode"


def _may_access(user: HostUser, path: Path, access: int) -> bool:
    with suppress(OSError):
        path = path.resolve()
        if access == WRITE and os.statvfs(path).f_flag & os.ST_RDONLY:
            return False
        return _permits(user, path, access) and all(_permits(user, parent, SEARCH) for parent in path.parents)
    return False


def _permits(user: HostUser, path: Path, access: int) -> bool:
    status = path.stat()
    is_owner = status.st_uid == user.uid  # who can change the mode
    return is_owner or bool(status.st_mode >> (3 if status.st_gid in user.groups else 0) & access)
