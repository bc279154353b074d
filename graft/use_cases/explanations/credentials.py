"""Heuristic removal of credentials that a flow does not declare as secrets, such as the token from a login step."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from graft.plan.tags import TAG
from graft.worker.logs.redaction import MASK_TEXT

_WORDS: Final = (
    r"(?:pass(?:word|wd|phrase)|secrets?|token|credentials?|authorization|cookies?|signature|session[_-]?id"
    r"|(?:api|access|private|secret|signing)[_-]?key)"
)
_NAME: Final = re.compile(rf"{_WORDS}$", re.IGNORECASE)
_PATTERNS: Final = tuple(
    map(
        re.compile,
        (  # the first group is preserved
            r"(?s)()-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)",
            r"(://[^\s/:@]*:)[^\s/]+(?=@)",
            r"(\bBearer |(?i:authorization): Basic )[\w.~+/=-]{8,}",
            r"()(?<![\w-])eyJ[\w-]+\.[\w-]+\.[\w-]*",
            rf"""(?i)((?:{_WORDS}|[?&]sig)["']? ?[=:] ?["']?)(?:(?<=["'])[^"'\n]+|[^\s&"']+)""",
        ),
    )
)


def is_credential_name(name: str) -> bool:
    return _NAME.search(name) is not None


def mask_credentials(value: Any, redact: Callable[[str], str], *, is_secret: bool = False) -> Any:
    """Mask the credentials in a JSON value, preserving its types and list sizes. `redact` masks the known secrets."""
    if isinstance(value, dict):
        if isinstance(body := value.get(TAG), dict):  # a binary payload cannot be inspected
            value = {TAG: {name: item for name, item in body.items() if name not in ("data", "blob")}}
        return {
            mask_credentials(name, redact): mask_credentials(
                item, redact, is_secret=is_secret or is_credential_name(name)
            )
            for name, item in value.items()
        }
    if isinstance(value, list):
        return [mask_credentials(item, redact, is_secret=is_secret) for item in value]
    if not value or isinstance(value, bool):
        return value
    if not isinstance(value, str):
        return 1 if is_secret else value
    text = MASK_TEXT if is_secret else redact(value)
    for pattern in _PATTERNS:
        text = pattern.sub(rf"\g<1>{MASK_TEXT}", text)
    return text
