"""Real nginx, HAProxy and Traefik on loopback, with the configurations of the manual."""

import re
import signal
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

from tests.chaos.fleet import ROOT, free_port
from tests.support.programs import find_program
from tests.support.waiting import until, until_sync

PAGE = ROOT / "docs/reference/proxies.md"
LISTEN = "0.0.0.0:7000"
MEMBER = "a.internal:7573"
SECTIONS = dict(re.findall(r"^### (.+)\n((?s:.*?))(?=^##)", PAGE.read_text(), re.MULTILINE))


class RealProxy:
    def __init__(self, process, port, log):
        self.address = f"127.0.0.1:{port}"
        self._process = process
        self._port = port
        self._log = log

    def is_listening(self):
        assert self._process.poll() is None, self._log.read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._port)) == 0

    async def reload(self):
        """Reload nginx, and wait until its old process has exited, which needs its connections to close."""
        exits = self._count_exits()
        self._process.send_signal(signal.SIGHUP)
        await until(lambda: self._count_exits() > exits)

    def _count_exits(self):
        return self._log.read_text().count("exited with code 0")


@contextmanager
def run_proxy(section, base, members, edits=()):
    """Run the proxy of a section of the manual in front of `members`. `edits` replace parts of its configuration."""
    port = free_port()
    directory = base / f"proxy-{port}"
    directory.mkdir()
    text = SECTIONS[section]
    for old, new in dict(edits).items():
        assert old in text
        text = text.replace(old, new)
    (line,) = re.findall(f".*{MEMBER}.*\n", text)
    text = text.replace(line, "".join(line.replace(MEMBER, member) for member in members))
    assert LISTEN in text
    text = text.replace(LISTEN, f"127.0.0.1:{port}")
    blocks = re.findall(r"```\w+\n(.*?)```", text, re.DOTALL)

    name = section.partition(",")[0].lower()
    configure = {"nginx": _configure_nginx, "haproxy": _configure_haproxy, "traefik": _configure_traefik}[name]
    command = configure(find_program(name, "proxies"), directory, *blocks)
    log = directory / "log"
    with log.open("a") as output, subprocess.Popen(command, cwd=directory, stdout=output, stderr=output) as process:
        try:
            proxy = RealProxy(process, port, log)
            until_sync(proxy.is_listening)
            yield proxy
        finally:
            process.terminate()  # SIGKILL would orphan the children of nginx.


def _configure_nginx(program, directory, text):
    head = "daemon off; pid nginx.pid; error_log stderr notice; events {}\n"
    if "stream {" in text:
        module = Path(program).resolve().parents[1] / "lib/nginx/modules/ngx_stream_module.so"
        head = f"load_module {module}; {head}"
    paths = " ".join(f"{kind}_temp_path tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (directory / "nginx.conf").write_text(head + text.replace("http {", f"http {{ access_log off; {paths}"))
    return [program, "-e", "stderr", "-p", directory, "-c", "nginx.conf"]


def _configure_haproxy(program, directory, text):
    (directory / "haproxy.cfg").write_text(text)
    return [program, "-db", "-n", "100", "-f", "haproxy.cfg"]


def _configure_traefik(program, directory, static, dynamic):
    static += "global: {checkNewVersion: false, sendAnonymousUsage: false}\n"
    static += "providers: {file: {filename: dynamic.yaml, watch: false}}\n"
    (directory / "static.yaml").write_text(static)
    (directory / "dynamic.yaml").write_text(dynamic)
    return [program, "--configFile=static.yaml"]
