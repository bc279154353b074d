"""An app in disposable containers: one server that has a volume, and workers that have only a certificate."""

import os
import shutil
import signal
from contextlib import closing

import pytest

from tests.apps.harness import Project
from tests.chaos.fleet import free_port

pytestmark = pytest.mark.release

FLOWS = """
import os
import graft

app = graft.App("shop", release=os.environ["GIT_SHA"])

@graft.task
def pack(item: str) -> str:
    return f"{item} packed by {app.release}"

@app.flow
async def order(item: str) -> list[str]:
    first = await pack(item)
    return [first, await pack(await graft.signal("extra"))]
"""

FINISH = """
import graft
run = graft.get_run("order-1")
run.signal("extra", "spoon")
print(run.result())
"""


def container(directory):
    directory.mkdir()
    return closing(Project(directory))


def test_a_run_continues_after_everything_but_the_volume_is_replaced(project, tmp_path):
    code, _, err = project.graft("certs", "dev", "certs", "--cluster", "shop", "--member", "server")
    assert code == 0, err
    port = free_port()
    server_variables = {
        "GRAFT_SERVICE_NAME": "shop",
        "GRAFT_NODE_ID": "server",
        "GRAFT_DISCOVERY__KIND": "static",
        "GRAFT_DISCOVERY__FOUNDERS": "server",
        "GRAFT_RESOURCES__ROLES": "voter",
        "GRAFT_STORAGE__DIRECTORY": "../volume",
        "GRAFT_TRANSPORT__LISTEN_HOST": "127.0.0.1",
        "GRAFT_TRANSPORT__LISTEN_PORT": str(port),
        "GRAFT_TRANSPORT__ADVERTISE_ADDRESS": f"127.0.0.1:{port}",
        "GRAFT_SECURITY__CA_FILE": "../certs/ca.crt",
        "GRAFT_SECURITY__CERT_FILE": "../certs/server.crt",
        "GRAFT_SECURITY__KEY_FILE": "../certs/server.key",
    }
    client_variables = {
        "GRAFT_SERVER": f"127.0.0.1:{port}",
        "GRAFT_TLS_CA": "../certs/ca.crt",
        "GRAFT_TLS_CERT": "../certs/author.crt",
        "GRAFT_TLS_KEY": "../certs/author.key",
    }

    def start_release(server, worker, release):
        member = server.start("serve", **server_variables)
        member.see("leader")
        worker.write("flows.py", FLOWS)
        return member, worker.worker("flows:app", GIT_SHA=release, **client_variables)

    with container(tmp_path / "server-1") as server, container(tmp_path / "worker-1") as worker:
        programs = start_release(server, worker, "v1")
        code, _, err = worker.graft("run", "order", "--item", "mug", "--id", "order-1", **client_variables)
        assert code == 3, err
        for program in programs:
            os.kill(program.pid, signal.SIGKILL)
    shutil.rmtree(server.directory)
    shutil.rmtree(worker.directory)

    with container(tmp_path / "server-2") as server, container(tmp_path / "worker-2") as worker:
        start_release(server, worker, "v2")
        done = worker.python(FINISH, **client_variables)
    assert done.stdout == "['mug packed by v1', 'spoon packed by v2']\n"
