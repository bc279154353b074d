"""A secret URL reaches the server, and nothing else."""

import logging
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

TOKEN = "x7Kq2mPz9LwB4nRt6VcY"
FLOW = """
graft = 1
secrets = { URL = { env = "HOOK_URL" }, BAD = { env = "BAD_URL" } }
[nodes.post]
for_each = [200, 404, 307]
tolerate = 3
output = "text"
http = { method = "POST", url = "${ secrets.URL }", query = { status = "${ item }" } }
[nodes.bad]
needs = ["post"]
http = "${ secrets.BAD }"
[on.failure]
output = "text"
http = { method = "POST", url = "${ secrets.URL }&status=201" }
"""


def test_secret_url_is_never_shown_or_stored(graft, write, monkeypatch, tmp_path, caplog):
    paths = []

    class Echo(BaseHTTPRequestHandler):
        def do_POST(self):
            paths.append(self.path)
            self.send_response_only(int(self.path[-3:]), self.path)
            self.send_header("Location", f"https://{self.headers['Host']}{self.path}")
            self.end_headers()
            self.wfile.write(f"Cannot POST {self.path}: unknown token {TOKEN}".encode())

    caplog.set_level(logging.INFO)
    write("hook.toml", FLOW)
    with HTTPServer(("127.0.0.1", 0), Echo) as server:
        monkeypatch.setenv("HOOK_URL", f"http://127.0.0.1:{server.server_port}/hooks/{TOKEN}?v=1")
        monkeypatch.setenv("BAD_URL", f"http://127.0.0.1:{TOKEN}/")
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            result = graft("run", "hook.toml", "--id", "a")
        finally:
            server.shutdown()
    assert sorted(paths) == [f"/hooks/{TOKEN}?v=1&status={status}" for status in (200, 201, 307, 404)], result.err
    assert "secrets.BAD does not give a valid http or https URL" in result.err
    shown = result.err + "".join(graft(command, "a", "--json").out for command in ("show", "logs", "events"))
    assert "POST *** returned 404" in shown
    assert TOKEN not in shown + caplog.text
    assert "127.0.0.1" not in shown
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert any(path.suffix == ".mdb" for path in files)
    assert not [path for path in files if TOKEN.encode() in path.read_bytes()]
