"""A member's validation of its own certificate at startup."""

from __future__ import annotations

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from graft.errors import GraftError, UsageError
from graft.security.certificate_check import _check_names, check_certificate
from graft.security.certs import generate_dev_certificates
from graft.security.identity import Identity
from graft.security.tls import TlsFiles


@pytest.fixture(scope="module")
def base(tmp_path_factory: pytest.TempPathFactory) -> Path:
    base = tmp_path_factory.mktemp("own")
    generate_dev_certificates(base / "certs", "orders", ["graft-1", "graft-2"])
    generate_dev_certificates(base / "others", "orders", ["graft-1"])
    return base


def files(base: Path, certificate: str = "graft-1", key: str = "", directory: str = "certs") -> TlsFiles:
    path = base / directory
    return TlsFiles(path / f"{certificate}.crt", path / f"{key or certificate}.key", path / "ca.crt")


def test_valid_certificate_is_accepted(base: Path) -> None:
    check_certificate(files(base), "orders", "graft-1")
    check_certificate(files(base), "", "")


@pytest.mark.parametrize(
    ("cluster", "member", "message"),
    [
        ("orders", "graft-2", "graft-1.crt identifies graft://orders/member/graft-1, expected graft-2"),
        ("order", "graft-1", "graft-1.crt identifies graft://orders/member/graft-1, expected order"),
    ],
)
def test_the_certificate_of_another_member_is_reported(base: Path, cluster: str, member: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        check_certificate(files(base), cluster, member)


def test_a_client_is_not_a_member(base: Path) -> None:
    with pytest.raises(UsageError, match=r"operator.crt is not valid for .*: unsuitable certificate purpose"):
        check_certificate(files(base, "operator"), "orders", "operator")
    may_serve = Identity("orders", "graft-1", frozenset({"operator"}), 0.0)
    with pytest.raises(UsageError, match=r"x.crt identifies graft://orders/operator/graft-1, which is not a member"):
        _check_names(Path("x.crt"), may_serve, "orders", "graft-1")


def test_mismatched_files_are_rejected(base: Path) -> None:
    with pytest.raises(UsageError, match="do not match"):
        check_certificate(files(base, "graft-1", "graft-2"), "orders", "graft-1")
    foreign = evolve(files(base), authority=base / "others/ca.crt")
    with pytest.raises(UsageError, match=r"graft-1.crt is not valid for .*others/ca.crt"):
        check_certificate(foreign, "orders", "graft-1")


def test_expired_certificate_is_not_a_configuration_error(tmp_path: Path) -> None:
    """It may be renewed shortly, but service managers do not restart a member after a configuration error."""
    generate_dev_certificates(
        tmp_path / "certs", "orders", ["graft-1"], days=1, now=datetime.now(UTC) - timedelta(days=3)
    )
    with pytest.raises(GraftError, match=r"graft-1.crt is not valid for .*: certificate has expired") as caught:
        check_certificate(files(tmp_path), "orders", "graft-1")
    assert caught.value.exit_code == 1


def test_files_that_cannot_be_read(base: Path, tmp_path: Path) -> None:
    for name in ("certificate", "key", "authority"):
        missing: dict[str, Any] = {name: tmp_path / "nothing.pem"}
        with pytest.raises(UsageError, match=r"nothing.pem: No such file or directory"):
            check_certificate(evolve(files(base), **missing), "", "")
    (tmp_path / "rubbish.pem").write_text("rubbish")
    with pytest.raises(UsageError, match="are corrupt"):
        check_certificate(evolve(files(base), authority=tmp_path / "rubbish.pem"), "", "")
    if os.geteuid():
        (tmp_path / "secret.pem").touch(mode=0)
        with pytest.raises(UsageError, match=r"secret.pem: Permission denied"):
            check_certificate(evolve(files(base), key=tmp_path / "secret.pem"), "", "")
