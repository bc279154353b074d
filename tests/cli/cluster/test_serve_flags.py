"""`graft serve`: flag validation and startup errors."""

from __future__ import annotations

import json

import pytest

from tests.support.commands import Graft


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--set", "engine.leese=3s"), "error: --set engine.leese: `engine.leese`: unknown setting"),
        (("--set", "engine.lease=x"), "error: --set engine.lease: `engine.lease`: "),
        (("--name", "a b"), "error: --name: `node_id`: "),
        (("--peer", "x y"), "error: --peer: `discovery.peers`: "),
        (("--founder", "x y"), "error: --founder: `discovery.founders`: "),
        (("--listen", "h:99999"), "error: --listen: `transport.listen_port`: "),
        (("--listen", "h:8²"), "error: --listen 'h:8²' is not an address"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, tuple) else "",
)
def test_error_names_offending_flag(
    graft: Graft, monkeypatch: pytest.MonkeyPatch, arguments: tuple[str, ...], message: str
) -> None:
    monkeypatch.delenv("GRAFT_CONFIG", raising=False)
    result = graft("serve", "--plaintext", *arguments)
    assert (result.code, result.out) == (2, "")
    assert result.err.startswith(message)


def test_certs_directory_overrides_configured_files(graft: Graft, monkeypatch: pytest.MonkeyPatch) -> None:
    """Settings that specify only the CA file are not rejected as incomplete."""
    monkeypatch.delenv("GRAFT_CONFIG", raising=False)
    monkeypatch.setenv("GRAFT_SECURITY__CA_FILE", "ca.pem")
    assert graft("serve", "--name", "a", "--certs", "c").err.startswith("error: c/a.crt: No such file")


def test_fatal_error_uses_log_format(graft: Graft, monkeypatch: pytest.MonkeyPatch) -> None:
    """A JSON log collector must be able to parse the error."""
    monkeypatch.delenv("GRAFT_CONFIG", raising=False)
    result = graft("serve", "--name", "a", "--certs", "c", "--set", "observability.log_format=json")
    assert result.code == 2
    lines = [json.loads(line) for line in result.err.splitlines()]
    assert lines[-1]["level"] == "error"
    assert lines[-1]["text"].startswith("c/a.crt: No such file")
