"""The TLS files that a running member uses.

A file that OpenSSL can load may still fail every handshake, as an expired revocation list does. So a changed file must
pass the check of the member's start. Each file is accepted separately: a bad list does not hold back a renewed
certificate, nor a bad certificate a revocation. That needs the previous contents, which are kept in memory.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from itertools import product
from typing import Final

from attrs import evolve

from graft.errors import GraftError
from graft.platform.pem import PemSource, PemText, read_pem
from graft.security.certificate_check import check_certificate
from graft.security.revocation import find_current_issuers, read_crls
from graft.security.tls import TlsFiles
from graft.utilities.file_stamps import WriteStamp

log = logging.getLogger(__name__)

FIELDS: Final = ("crl", "authority", "certificate", "key")  # If two new files conflict, the earlier one is accepted.
RETRY_SECONDS: Final = 5.0  # A file that is not valid yet becomes valid without a change.


class AcceptedFiles:
    """The latest usable contents of a member's TLS files. Raises the errors of `check_certificate` if there are none.

    Attributes:
        configured: The files as the settings give them.
        warning: Which files the last call of `current` rejected and why, or "".
        is_crl_rejected: Whether the revocation list was one of them.
    """

    def __init__(self, files: TlsFiles, cluster: str, member: str) -> None:
        self.configured = files
        self._cluster = cluster
        self._member = member
        self._fingerprint = self._read_fingerprint()
        self._checked_at = time.monotonic()
        self._accepted = _read_files(files)
        check_certificate(self._accepted, cluster, member)
        self.warning = ""
        self.is_crl_rejected = False

    def current(self) -> TlsFiles:
        """Check the files if they have changed, and return the contents that are in force."""
        fingerprint = self._read_fingerprint()
        is_retry_due = bool(self.warning) and time.monotonic() - self._checked_at >= RETRY_SECONDS
        if fingerprint != self._fingerprint or is_retry_due:
            self._reload()
            self._fingerprint = fingerprint
            self._checked_at = time.monotonic()
        return self._accepted

    def _read_fingerprint(self) -> tuple[WriteStamp, ...] | None:
        try:
            return self.configured.fingerprint()
        except OSError:
            return None  # The check names the missing file.

    def _reload(self) -> None:
        latest = _read_files(self.configured)
        reason = ""
        for candidate in _combine(latest, self._accepted):
            try:
                check_certificate(candidate, self._cluster, self._member)
                _check_lists(candidate.crl, self._accepted.crl)
            except GraftError as error:
                reason = reason or error.message
            else:
                self._accepted = candidate
                break

        self.is_crl_rejected = latest.crl != self._accepted.crl
        rejected = [name for name in FIELDS if getattr(latest, name) != getattr(self._accepted, name)]
        warning = ""
        if rejected:
            paths = ", ".join(str(getattr(latest, name)) for name in rejected)
            warning = f"cannot reload {paths}, keeping the previous contents: {reason}"
        if self.is_crl_rejected:
            warning += "; the new list's revocations are not in force"
        if warning and warning != self.warning:
            log.warning("%s", warning)
        self.warning = warning


def _read_files(files: TlsFiles) -> TlsFiles:
    """Return a copy that holds the contents, so that a file cannot change between its check and its use."""
    return evolve(
        files,
        certificate=_read(files.certificate),
        key=_read(files.key),
        authority=_read(files.authority),
        crl=None if files.crl is None else _read(files.crl),
    )


def _read(source: PemSource) -> PemSource:
    try:
        return PemText(os.fsdecode(read_pem(source)), name=str(source))
    except OSError:
        return source  # The check reports why it is unreadable.


def _combine(latest: TlsFiles, previous: TlsFiles) -> Iterator[TlsFiles]:
    """Yield each combination of new and previous files, starting with only new ones."""
    versions = [dict.fromkeys((getattr(latest, name), getattr(previous, name))) for name in FIELDS]
    for sources in product(*versions):
        yield evolve(latest, **dict(zip(FIELDS, sources, strict=True)))


def _check_lists(crl: PemSource | None, previous: PemSource | None) -> None:
    """Raise GraftError if a CA's current list would give way to one that is out of date.

    The check of the member's certificate covers only its own CA, but its peers may have another.
    """
    if crl is None or previous is None or crl == previous:
        return
    now = datetime.now(UTC)
    lists = read_crls(crl)
    lost = find_current_issuers(read_crls(previous), now) - find_current_issuers(lists, now)
    for revocations in lists:
        if revocations.issuer in lost:
            raise GraftError(f"the list of {revocations.issuer.rfc4514_string()!r} has expired, or is not valid yet")
