"""The response to a link of an earlier `graft ui`.

A link is a credential, and stopping the process is the only way to revoke it. So links do not survive a restart, and
this page explains that instead. It stands alone, because the UI's assets are served only under a valid link.
"""

from __future__ import annotations

from base64 import b64encode
from hashlib import sha256
from typing import Final

from starlette.responses import HTMLResponse, Response

LINK_EXPIRED: Final = "link_expired"
NEW_LINK_HINT: Final = "`graft ui` prints new links each time it starts; open one of those"

_STYLE: Final = """
:root { color-scheme: light dark; background: light-dark(#fafafb, #0d0e11); color: light-dark(#18191f, #ececf1) }
main { max-width: 440px; margin: 22vh auto 0; padding: 0 20px; font: 15px/1.55 system-ui, sans-serif }
h1 { font-size: 21px }
p { color: light-dark(#5f6270, #9b9fad) }
"""
_PAGE: Final = f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Link expired · Graft</title>
<style>{_STYLE}</style>
<main>
<h1>You need a new link</h1>
<p>This one has expired or is incomplete. The links of <code>graft ui</code> last until it exits, and it prints new
ones each time it starts.</p>
<p>Open one from its terminal, or ask the person who runs it. Your runs are not affected.</p>
</main>
</html>
"""
_STYLE_HASH: Final = b64encode(sha256(_STYLE.encode()).digest()).decode()
_POLICY: Final = f"default-src 'none'; style-src 'sha256-{_STYLE_HASH}'; frame-ancestors 'none'"


def expired_link_page() -> Response:
    return HTMLResponse(_PAGE, 404, {"Cache-Control": "no-store", "Content-Security-Policy": _POLICY})
