"""Key wrapping by Vault's transit secrets engine. Calls block, and raise KeyUnavailable."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from graft.config.encryption import EncryptionSettings
from graft.config.oidc import is_provider_url
from graft.errors import KeyUnavailable
from graft.platform.files import read_file
from graft.platform.pem import pem_source

TIMEOUT_SECONDS: Final = 15
_CONTEXT: Final = b64encode(b"graft data key").decode()  # required by derived keys, and ignored by others
_HINTS: Final = {
    307: "check Vault's `api_addr`: Graft follows one redirect, and only to https",
    400: "check `encryption.vault_key`, and that the key's version has not been retired",
    403: "check the token, and that its policy allows this path",
    404: "create the transit key, or check `encryption.vault_mount` and `encryption.vault_key`",
    503: "unseal Vault",
}


class _Result(msgspec.Struct):
    plaintext: bytes = b""
    ciphertext: str = ""
    error: str = ""


class _Data(msgspec.Struct):
    batch_results: tuple[_Result, ...] = ()


class _Response(msgspec.Struct):
    data: _Data | None = None
    errors: tuple[str, ...] = ()


_decode_response = msgspec.json.Decoder(_Response).decode


def wrap(settings: EncryptionSettings, keys: Sequence[bytes]) -> list[str]:
    """Encrypt `keys` with the latest version of the transit key."""
    _call(settings, "keys", [])  # `encrypt` would create a misspelt key
    return [result.ciphertext for result in _call(settings, "encrypt", [{"plaintext": key} for key in keys])]


def unwrap(settings: EncryptionSettings, wrapped: Sequence[str]) -> list[bytes]:
    return [result.plaintext for result in _call(settings, "decrypt", [{"ciphertext": key} for key in wrapped])]


def _call(settings: EncryptionSettings, operation: str, batch: list[dict[str, Any]]) -> Sequence[_Result]:
    """Return one result for each item of `batch`. An empty batch is a read."""
    if not settings.vault_address:
        raise _error("the master key is in Vault", "set `encryption.vault_address` (GRAFT_ENCRYPTION__VAULT_ADDRESS)")
    url = f"{settings.vault_address.rstrip('/')}/v1/{settings.vault_mount}/{operation}/{settings.vault_key}"
    body = msgspec.json.encode({"batch_input": [item | {"context": _CONTEXT} for item in batch]}) if batch else None
    status, content, location = _request(settings, url, body)
    if status == 307 and _may_redirect(url, location):  # from a standby that does not forward requests
        url = location
        status, content, location = _request(settings, url, body)
    try:
        response = _decode_response(content)
    except ValueError, RecursionError:
        response = _Response(errors=(f"a redirect to {location[:200]}" if location else "not a Vault response",))
    results = response.data.batch_results if response.data else ()
    errors = [*response.errors, *(result.error for result in results if result.error)]
    if status != 200 or errors or len(results) != len(batch):
        detail = f": {' '.join(errors[0].split())}" if errors else ""
        raise _error(f"Vault returned {status} for {url}{detail}", _HINTS.get(status, "check Vault's address and log"))
    return results


def _may_redirect(source: str, target: str) -> bool:
    """Return whether `target` is valid as `vault_address`, and uses TLS if `source` does."""
    return target.startswith(("https:", source.partition("//")[0])) and is_provider_url(target) is None


def _request(settings: EncryptionSettings, url: str, body: bytes | None) -> tuple[int, bytes, str]:
    """Return the response's status, content and `Location`."""
    import httpx2

    from graft.platform.tls import create_tls_context

    try:
        context = create_tls_context(ca_file=settings.vault_ca_file)
    except (OSError, ValueError) as error:
        problem = f"{pem_source(settings.vault_ca_file)} cannot be read: {error}"
        raise _error(problem, "check `encryption.vault_ca_file`") from None
    try:
        response = httpx2.request(
            "GET" if body is None else "POST",
            url,
            content=body,
            headers={"X-Vault-Token": _token(settings)},
            verify=context,
            timeout=TIMEOUT_SECONDS,
            trust_env=url.startswith("https:"),  # never send keys through a proxy in plaintext
        )
    except (httpx2.HTTPError, httpx2.InvalidURL) as error:
        hint = "check `encryption.vault_address`"
        if "CERTIFICATE_VERIFY_FAILED" in str(error):
            hint = (
                "check that Vault's certificate is valid for this host, and that `encryption.vault_ca_file` has its CA"
            )
        raise _error(f"cannot reach Vault at {url}: {error}", hint) from None
    return response.status_code, response.content, response.headers.get("location", "")


def _token(settings: EncryptionSettings) -> str:
    token, file = settings.vault_token.reveal().strip(), settings.vault_token_file
    hint = "set `encryption.vault_token` or `encryption.vault_token_file`"
    if file:
        try:
            token = read_file(Path(file)).decode(errors="replace").strip()
        except (OSError, ValueError) as error:
            raise _error(f"{file} cannot be read: {getattr(error, 'strerror', error)}", hint) from None
    if not (token and token.isascii() and token.isprintable()):
        raise _error("the Vault token is missing or malformed", hint)
    return token


def _error(message: str, hint: str) -> KeyUnavailable:
    return KeyUnavailable(message, hint=f"{hint}; nothing was changed")
