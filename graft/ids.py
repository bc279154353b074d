"""Identifiers of runs and steps."""

from __future__ import annotations

import re
from hashlib import sha256
from typing import Final

# Excludes `/`, which separates a run from a step: `RUN/pick[1]/pack`.
RUN_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:@+=,-]{0,199}")
LOCAL_MEMBER: Final = "local"  # the only member under `graft run`

OUTBOX_TABLE: Final = "graft_outbox"
TRANSACTIONS_TABLE: Final = "graft_transactions"
"""The table in which `graft.database` records the idempotency keys of steps."""

HOOK_MARK: Final = "~"
"""The separator in the ids of hook runs. It is not allowed in user-supplied ids."""

StepKey = tuple[int, int, int]
"""The run number, the scope number, and the step's ordinal in its scope (in a map, the item index)."""
ScopeKey = tuple[int, int]
"""The run number and the scope number. Scope 0 is the root."""

KeyParts = tuple[tuple[str, bytes], ...]
"""A cache key: the source text of each part, paired with a digest of its value."""


def hook_id(run_id: str, number: int) -> str:
    """Return the run id of a run's nth hook."""
    return f"{run_id}{HOOK_MARK}{number}"


def short_hash(hash: str) -> str:
    """Abbreviate a hash for display."""
    return hash[:12]


KEYED_METHODS: Final = ("POST", "PATCH")
MAX_KEY_LENGTH: Final = 255  # Stripe's limit
_HEADER_VALUE = re.compile(r"[!-~]([\t -~]*[!-~])?")


def header_key(key: str) -> str:
    """Return an idempotency key if it is a valid header value, or else a readable prefix followed by its hash.

    Percent-encoding is not used: `Zoë` would collide with `Zo%C3%AB`, and a server would decode the key when a check
    looks it up by URL, and not find it.
    """
    if len(key) <= MAX_KEY_LENGTH and _HEADER_VALUE.fullmatch(key):
        return key
    digest = sha256(key.encode("utf-8", "surrogatepass")).hexdigest()[:32]
    return f"{re.sub(r'[^A-Za-z0-9:.-]', '_', key[:64])}~{digest}"
