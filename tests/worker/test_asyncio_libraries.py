"""Real asyncio libraries in a Python flow, against a loopback server."""

import json
import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

pytestmark = pytest.mark.release

FLOW = """
import asyncio, importlib, os
import aiohttp, trio
from openai import AsyncOpenAI
from graft import flow, task

URL = os.environ["MODEL_URL"]
client, limit = AsyncOpenAI(base_url=URL, api_key="unused", max_retries=0), asyncio.Semaphore(2)

async def complete(text):
    reply = await client.chat.completions.create(model="m", messages=[{"role": "user", "content": text}])
    return reply.choices[0].message.content

@task
async def ask(text: str) -> str:
    async with limit:
        return await complete(text)

@task(cache="1h")
async def summarize(texts: list[str]) -> str:
    return await complete("".join(texts))

@task
async def post(text: str) -> int:
    async with aiohttp.ClientSession() as session, session.post(URL, json={"messages": [{"content": text}]}) as reply:
        return reply.status

@task
async def query(number: int) -> int:
    import aiosqlite
    async with aiosqlite.connect(":memory:") as database:
        return (await database.execute_fetchall("select ? + 1", [number]))[0][0]

@task
async def on_trio(number: int) -> int:
    await trio.sleep(0.001)
    return number

@task(event_loop="asyncio")
async def explicit(number: int) -> int:
    return await importlib.import_module("asyncio").sleep(0.001, number)

@flow
def main():
    text = summarize(ask.map(list("abcdef")))
    return {"text": text, "number": explicit(on_trio(query(post(text))))}
"""


class Model(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"  # so that steps reuse each other's connections

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        body = json.dumps({"choices": [{"message": {"content": request["messages"][0]["content"].upper()}}]})
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


def test_steps_share_module_level_clients(tmp_path):
    (tmp_path / "chat.py").write_text(FLOW)
    with ThreadingHTTPServer(("127.0.0.1", 0), Model) as server:
        threading.Thread(target=server.serve_forever).start()
        environment = {**os.environ, "MODEL_URL": f"http://127.0.0.1:{server.server_port}", "no_proxy": "127.0.0.1"}
        try:
            command = [sys.executable, "-m", "graft", "run", "chat.py"]
            run = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=600)
        finally:
            server.shutdown()
    assert run.returncode == 0, run.stderr
    assert json.loads(run.stdout) == {"text": "ABCDEF", "number": 201}
