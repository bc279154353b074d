"""The parts of a secret URL that a server may quote without the rest, as in `Cannot POST /hooks/T0/x7…`."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import quote, unquote

from graft.worker.kinds.urls import VISIBLE

MIN_COMPONENT: Final = 8  # shorter paths, such as `/api/v1`, also occur in ordinary data
MIN_TOKEN: Final = 16
_COMPONENTS: Final = re.compile(r"https?://(?:([^/?#]*)@)?[^/?#]*([^?#]*)\??([^#]*)", re.IGNORECASE)


def confidential_parts(secret: str) -> set[str]:
    """Return the credentials, path, query and long tokens of a URL, in the spellings that a server sees."""
    parts = {secret}
    if match := _COMPONENTS.match(secret.strip()):
        components = [text for text in match.groups("") if len(text) >= MIN_COMPONENT]
        tokens = (token for text in components for token in re.split("[/&=:]", text))
        parts.update(components, (token for token in tokens if len(token) >= MIN_TOKEN))
    return {form for part in parts for form in (part, unquote(part), quote(part, VISIBLE, errors="replace"))}
