"""Real steps that fail according to a script, as commands, functions and requests.

A script lists the errors of a step's first attempts, like `errors` in `[sim.mock]`. Every attempt and every effect
appends its idempotency key to a file in the working directory. A successful step returns its input plus one.
"""

import json
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

from graft import Context, Skip

COMMAND = """
echo "$GRAFT_IDEMPOTENCY_KEY" >> attempts
error=$(echo "$script " | cut -d ' ' -f "$(grep -cxF "$GRAFT_IDEMPOTENCY_KEY" attempts)")
case $error in exit.*) exit "${error#exit.}" ;; esac
echo "$GRAFT_IDEMPOTENCY_KEY" >> effects
if [ "$error" = lost_reply ]; then kill -KILL $$; fi
if [ -n "${update:-}" ]; then echo "$update" > "$GRAFT_STATE"; fi
echo "${result:-$((number + 1))}"
"""
CHECK_COMMAND = 'touch effects; grep -qxF "$GRAFT_IDEMPOTENCY_KEY" effects; echo $((number + 1))'


def recorded(file: str) -> list[str]:
    return Path(file).read_text().splitlines() if Path(file).exists() else []


def _record(file: str, key: str) -> None:
    with Path(file).open("a") as ledger:
        ledger.write(f"{key}\n")


def _attempt(key: str, script: str) -> str:
    """Record an attempt and any effect, and return its scripted error or ""."""
    error = "".join(script.split()[recorded("attempts").count(key) :][:1])
    _record("attempts", key)
    if error in ("", "lost_reply"):
        _record("effects", key)
    return error


def function(ctx: Context, number: int, script: str) -> int:
    error = _attempt(ctx.idempotency_key, script)
    if error == "lost_reply":  # such a step has a dedicated process
        os.kill(os.getpid(), signal.SIGKILL)
    if error:
        raise {"python.KeyError": KeyError, "python.ValueError": ValueError, "python.Skip": Skip}[error]("scripted")
    return number + 1


def check(ctx: Context, number: int) -> int | bool:
    return ctx.idempotency_key in recorded("effects") and number + 1


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/check":
            error = "" if body["key"] in recorded("effects") else "http.404"
        else:
            error = _attempt(self.headers["Idempotency-Key"], body["script"])
        if error != "lost_reply":
            self.send_response_only(int(error.removeprefix("http.") or 200))
            self.end_headers()
            self.wfile.write(b"%d" % (body["number"] + 1))


@contextmanager
def open_service() -> Iterator[str]:
    """Serve scripted requests, and provide the URL."""
    with HTTPServer(("127.0.0.1", 0), _Handler, bind_and_activate=False) as server:
        server.request_queue_size = 64
        server.server_bind()
        server.server_activate()
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()
