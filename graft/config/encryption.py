"""The settings for encryption at rest."""

from __future__ import annotations

from attrs import frozen

from graft.config.fields import SecretText, matches, setting
from graft.config.oidc import is_provider_url

_is_vault_path = matches(r"(\w[\w.-]*(/\w[\w.-]*)*)?", "a name of letters, digits, `.`, `-`, `_` and `/`")


@frozen
class EncryptionSettings:
    """The sources of the master key. Setting any of them enables encryption."""

    key: SecretText = setting(  # noqa: RUF009 - returns an attrs field
        SecretText(),
        "Master keys of at least 32 characters, separated by white space, with the current one first. See [encrypt "
        "data at rest](../operate/secure.md#encrypt-data-at-rest).",
    )
    key_file: str = setting("", "A file of master keys, in the same format as `key`.")
    key_command: str = setting("", "A shell command that prints master keys, in the same format as `key`.")
    vault_address: str = setting("", "The URL of a Vault server that holds the master key.", check=is_provider_url)
    vault_key: str = setting("graft", "The name of the transit key.", check=_is_vault_path)
    vault_mount: str = setting("transit", "The path of the transit secrets engine.", check=_is_vault_path)
    vault_token: SecretText = setting(SecretText(), "The Vault token.")  # noqa: RUF009 - returns an attrs field
    vault_token_file: str = setting("", "A file with the Vault token. It is read for each request.")
    vault_ca_file: str = setting(
        "", "PEM file or text of the CA that signs Vault's certificate. Defaults to the system's."
    )

    @property
    def is_enabled(self) -> bool:
        return self != EncryptionSettings()  # incomplete settings are an error, never a reason to store plaintext
