"""Secret params: encrypted at rest and decrypted for expressions."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trio

from graft.api.starts import Start
from graft.engine.driver.state.secret_params import decrypt, encrypt, mask, stored_secrets
from graft.errors import UsageError
from graft.member.embedded.engine import open_embedded
from graft.security.encryption import SecretCipher
from graft_dsl import compile_text

KEY = "0123456789abcdef" * 2
FLOW = """
graft = 1
name = "pay"
[params.token]
type = "any"
secret = true
[params.open]
type = "string"
[nodes.a]
run = 'echo "$T"'
env = { T = "${ params.token.key }" }
[outputs]
a = "${ params.token.key }"
"""
PLAN = compile_text(FLOW, filename="pay.toml").plan
VALUES = {"token": {"key": "hunter2-hunter2", "numbers": [12345678, True, None]}, "open": "hello"}


def test_only_secrets_are_encrypted_and_masked() -> None:
    params = PLAN.root.params
    encrypted = encrypt(SecretCipher(KEY), "r1", params, VALUES)
    assert encrypted["open"] == "hello"
    assert "hunter2" not in json.dumps(encrypted)
    assert decrypt(SecretCipher(KEY), "r1", params, encrypted) == VALUES
    assert stored_secrets(SecretCipher(KEY), "r1", params, encrypted) == {"hunter2-hunter2", "12345678"}
    assert stored_secrets(SecretCipher(), "r1", params, encrypted) == frozenset(), (
        "what cannot be opened here no step here can read"
    )
    assert mask(params, encrypted) == {"token": "***", "open": "hello"}
    assert mask(params, VALUES) == {"token": "***", "open": "hello"}, "also of a run from before there were seals"


async def test_member_without_key_rejects_start(tmp_path: Path) -> None:
    async with open_embedded(tmp_path / "data") as graft:
        graft.host.values.cipher = SecretCipher(file=tmp_path / "data" / "secrets.key")  # as under `graft serve`
        with pytest.raises(UsageError, match="no encryption key") as caught:
            await graft.start_run(Start(PLAN, VALUES, base=tmp_path, run_id="r1"))
        assert "security.secrets_key" in str(caught.value)
        assert graft.run_ids() == []


async def test_run_requires_matching_key(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_embedded(tmp_path / "data") as graft:
        graft.host.values.cipher = SecretCipher(KEY)
        await graft.start_run(Start(PLAN, VALUES, base=tmp_path, run_id="r1"))
        with trio.fail_after(60):
            view = await graft.wait("r1")
        assert view.outputs == {"a": "***"}
        assert view.params == {"token": "***", "open": "hello"}
        other_cipher = SecretCipher("another key, which is long enough")
        monkeypatch.setattr(other_cipher, "decrypt", SecretCipher(KEY).decrypt)
        graft.host.values.cipher = other_cipher
        await graft.start_run(Start(PLAN, VALUES, base=tmp_path, run_id="r2"))
        with trio.fail_after(60):
            view = await graft.wait("r2")
    assert view.status == "failed"
    error = view.steps[0].error
    assert error is not None
    assert error.type == "expression"
    assert error.title.startswith("cannot decrypt a secret param on this worker")
    assert not (tmp_path / "data" / "secrets.key").exists()
