"""Removal of the master key from the environment of steps and jobs."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from graft.security.keys.names import ENVIRONMENT_PREFIX

if TYPE_CHECKING:
    from graft.config.encryption import EncryptionSettings

_PREFIX: Final = ENVIRONMENT_PREFIX.encode()
_hidden_values: Final[set[bytes]] = set()


def hide_master_key(settings: EncryptionSettings) -> None:
    """Hide every variable that holds these credentials, since a settings file may refer to any as `env:NAME`."""
    _hidden_values.update(os.fsencode(text.reveal()).strip() for text in (settings.key, settings.vault_token) if text)


def without_master_key(variables: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """Return `variables` without the encryption settings and the variables that they refer to."""
    hidden = {name for name in variables if name.startswith(_PREFIX)}
    hidden |= {variables[name].removeprefix(b"env:") for name in hidden if variables[name].startswith(b"env:")}
    return {
        name: value for name, value in variables.items() if name not in hidden and value.strip() not in _hidden_values
    }
