"""The built web UI. Every page URL gets `index.html`, and the browser does the routing."""

from __future__ import annotations

import gzip
import html
import json
import re
from http import HTTPStatus
from pathlib import Path
from typing import Final

import trio
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.types import Receive, Scope, Send

from graft.engine.driver.state.reason_formatting import display_rules
from graft.namespaces import NAMESPACE
from graft.transport.http.requests import text_response

STATIC: Final = Path(__file__).with_name("static")
INDEX: Final = "/index.html"
HASHED: Final = "/assets/"  # these names change with the contents
PAGES: Final = frozenset({"", "flows", "runs", "run", "inbox", "apps", "cluster", "reference", "sign-in"})
"""The first path segments of the UI's pages."""
MEDIA_TYPES: Final = {  # not from `mimetypes`, whose answers depend on the system
    ".css": "text/css",
    ".js": "text/javascript",
    ".md": "text/plain",
    ".png": "image/png",
    ".svg": "image/svg+xml",
    ".woff2": "font/woff2",
}


class Assets:
    """An ASGI application that serves a directory from memory, so that no request can name another file.

    Upgrading the package under a running server therefore cannot mix two versions of the UI either.
    """

    def __init__(self, directory: Path = STATIC) -> None:
        files = (path for path in directory.rglob("*") if path.is_file())
        self._files = {f"/{path.relative_to(directory).as_posix()}": path.read_bytes() for path in files}
        wording = f'<meta name="wording" content="{html.escape(json.dumps(display_rules()))}" />'
        self._index = self._files.pop(INDEX, b"").decode().replace("</head>", f"{wording}</head>")
        self._compressed: dict[str, bytes] = {}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request, prefix = Request(scope), scope.get("root_path", "")
        path = scope["path"].removeprefix(prefix)
        response: Response
        if request.method not in ("GET", "HEAD"):
            response = text_response("only GET and HEAD\n", HTTPStatus.METHOD_NOT_ALLOWED, allow="GET, HEAD")
        elif not path:
            response = RedirectResponse(f"{prefix}/")
        elif path in self._files:
            response = await self._file(path, compress="gzip" in request.headers.get("accept-encoding", ""))
        elif path.startswith(HASHED):
            response = text_response("not found\n", HTTPStatus.NOT_FOUND)
        else:
            response = self._page(path, prefix)
        await response(scope, receive, send)

    def _page(self, path: str, prefix: str) -> Response:
        if not self._index:
            return text_response("this installation of Graft lacks the built web UI\n", HTTPStatus.NOT_FOUND)
        path = re.sub(f"^/ns/{NAMESPACE.pattern}(/|$)", "/", path)
        status = HTTPStatus.OK if path[1:].partition("/")[0] in PAGES else HTTPStatus.NOT_FOUND
        page = self._index.replace('<base href="/"', f'<base href="{html.escape(prefix)}/"')
        return HTMLResponse(page, status, {"Cache-Control": "no-store"})

    async def _file(self, path: str, *, compress: bool) -> Response:
        data, media_type = self._files[path], MEDIA_TYPES.get(Path(path).suffix, "application/octet-stream")
        caching = "max-age=31536000, immutable" if path.startswith(HASHED) else "no-cache"
        headers = {"Cache-Control": caching, "Vary": "Accept-Encoding"}
        if compress and media_type.startswith("text/"):
            if path not in self._compressed:
                self._compressed[path] = await trio.to_thread.run_sync(gzip.compress, data, 6)
            data, headers["Content-Encoding"] = self._compressed[path], "gzip"
        return Response(data, headers=headers, media_type=media_type)
