"""Checks of a member's configuration and data directory on this machine."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import evolve

from graft.errors import DiscoveryUnfit, GraftError, StoreCorrupt, UsageError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from graft.config import Loaded, Settings
    from graft.config.conversion import Violation
    from graft.service.maintenance.file_check import FileReport
    from graft.storage.check import WalkReport


def check_discovery(settings: Settings) -> Iterator[Violation]:
    from graft.config.conversion import Violation
    from graft.member.discovery.kinds import check_kind

    try:
        check_kind(settings.discovery.kind)
    except DiscoveryUnfit as error:
        yield Violation(("discovery", "kind"), error.message, error.hint)


def check_transport(settings: Settings) -> Iterator[Violation]:
    from graft.config.conversion import Violation
    from graft.member.server.transports import load_transport

    try:
        load_transport(settings.transport.kind)
    except UsageError as error:
        yield Violation(("transport", "kind"), error.message, error.hint)


def check_member_executors(settings: Settings) -> Iterator[Violation]:
    if settings.executors:
        from graft.executors.definitions import member_violations

        yield from member_violations(settings)


def check_worker_user(settings: Settings) -> Iterator[Violation]:
    """Check that the worker users exist. Permission to switch to them depends on who starts the member."""
    from graft.config.conversion import Violation
    from graft.config.namespaces import namespace_settings
    from graft.worker.hosts.environment import find_user

    users: dict[tuple[str, ...], str] = {("resources",): settings.resources.worker_user}
    users |= {("namespaces", name): own.worker_user for name, own in namespace_settings(settings.namespaces).items()}
    for table, user in users.items():
        try:
            if user:
                find_user(user)
        except KeyError as error:
            yield Violation((*table, "worker_user"), error.args[0])


def check_isolation(root: Path, config_files: Sequence[str]) -> list[str]:
    """Return warnings about the set-up of the member that uses `root`. Raises InvalidConfig."""
    from graft.config import load
    from graft.dispatch.isolation.diagnosis import NO_WORKER_USER, access_warnings, isolation_warnings
    from graft.storage.directory import FILES

    if config_files or os.environ.keys() & {"GRAFT_STORAGE__DIRECTORY", "GRAFT_RESOURCES__WORKER_USER"}:
        loaded = load(config_files, environ=os.environ, flags={"storage.directory": str(root)})
        secret_files = [origin.secret_file for origin in loaded.origins.values() if origin.secret_file]
        return [*isolation_warnings(loaded.settings, [*config_files, *secret_files]), *access_warnings(loaded.settings)]
    return [NO_WORKER_USER] if (root / "member.json").exists() and not any(root.glob(f"{FILES}-*")) else []


def unlock_directory(root: Path, config_files: Sequence[str]) -> None:
    """Unlock an encrypted directory with its member's settings. Raises InvalidConfig or KeyUnavailable."""
    from graft.security.keys import KEYRING_FILE

    if config_files and (root / KEYRING_FILE).exists():
        from graft.config import load
        from graft.security.keys.keyring import open_keyring

        open_keyring(root, load(config_files, environ=os.environ).settings.encryption)


def check_certificates(loaded: Loaded) -> None:
    """Check the certificates, comparing only the names that the files set explicitly. Raises UsageError."""
    from graft.member.server.configuration import tls_files
    from graft.member.server.web import load_https
    from graft.security.certificate_check import check_certificate

    load_https(loaded.settings, "observability")
    load_https(loaded.settings, "webhooks")
    security, origins = loaded.settings.security, loaded.origins
    if not (security.cert_file and security.ca_file):
        return
    files = tls_files(loaded.settings)
    assert files is not None, "certificates and `plaintext` are mutually exclusive"
    cluster = "" if origins["service_name"].kind == "default" else loaded.settings.service_name
    try:
        check_certificate(files, cluster, "" if origins["node_id"].kind == "default" else loaded.settings.node_id)
    except GraftError as error:
        raise UsageError(error.message, hint=error.hint) from None


def tls_warnings(settings: Settings) -> Iterator[str]:
    """Yield a warning for each part of the TLS configuration that has no effect."""
    security = settings.security
    if security.ciphers and security.tls_max_version == "1.3":
        yield (
            "`security.ciphers` has no effect under TLS 1.3: to enforce it, set `security.tls_min_version` and "
            '`security.tls_max_version` to "1.2"'
        )
    if security.ca_file:
        from graft.member.server.configuration import tls_files
        from graft.security.tls import misplaced_crl_warning

        if (files := tls_files(settings)) and (warning := misplaced_crl_warning(files)):
            yield warning


def _unusable_reason(root: Path) -> str:
    """Return the reason why a member marked its directory as unusable, or ""."""
    from graft.member.server.identity import load_identity

    try:
        identity = load_identity(root)
    except StoreCorrupt as error:
        return error.message
    return "" if identity is None else identity.forgot


def check_directory(root: Path) -> tuple[WalkReport, FileReport]:
    """Return all damage in a data directory, and the part of it that concerns stored files."""
    from graft.service.maintenance.file_check import check_files
    from graft.storage.check import WalkReport, verify
    from graft.storage.walk import Damage

    try:
        report = verify(root)
    except StoreCorrupt as error:
        report = WalkReport((Damage("structure", error.message),), 0, 0, 0.0)
    files = check_files(root)
    report = evolve(report, damages=(*report.damages, *files.damages))
    if reason := _unusable_reason(root):
        report = evolve(report, damages=(Damage("member.json", reason), *report.damages))
    return report, files
