"""Two teams with their own users and identical names, on three member processes."""

import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from glob import glob
from pathlib import Path

import pytest
import trio

from graft.client import Client
from graft.plan.migration import short_hash
from graft.platform.privileges import missing_capabilities
from graft.platform.processes import start_time
from graft_dsl import compile_file
from tests.chaos.fleet import free_port
from tests.member.server.isolation.test_worker_users import public_python
from tests.support.waiting import until

pytestmark = pytest.mark.slow
USERS = {"red": 61011, "blue": 61012}
SETTINGS = """
node_id = "{name}"
discovery = {{ kind = "static", founders = ["a", "b", "c"], peers = {peers} }}
transport = {{ listen_host = "127.0.0.1", listen_port = {port} }}
storage = {{ directory = "{name}", quota = "256MiB", map_size = "1GiB" }}
engine = {{ lease = "120s", drain_timeout = "1s" }}
security.plaintext = true
encryption.key_file = "master.key"
resources = {{ worker_user = "61010", worker_processes = 1, labels.name = "{name}" }}
"""


class Cluster:
    def __init__(self, home, stack):
        self.home, self.members, self._stack = home, {}, stack
        packages = [path for path in sys.path if "site-packages" in path or not path.startswith(sys.base_prefix)]
        self._variables = {"PATH": os.defpath, "PYTHONPATH": os.pathsep.join(packages)}
        self._python = public_python(self._variables)
        ports = {name: free_port() for name in "abc"}
        peers = [f"127.0.0.1:{port}" for port in ports.values()]
        home.chmod(0o755)
        (home / "master.key").touch(0o600)
        (home / "master.key").write_text("k" * 40)
        tables = ""
        for team, uid in USERS.items():
            (home / team).mkdir(0o700)
            os.chown(home / team, uid, uid)
            tables += f'namespaces.{team} = {{ worker_user = "{uid}", environment.HOME = "{home / team}" }}\n'
        for name, port in ports.items():
            (home / f"{name}.toml").write_text(SETTINGS.format(name=name, port=port, peers=peers) + tables)
            self.start(name)

    def start(self, name):
        """Start a member with a strict umask, so that steps depend only on explicit modes."""
        command = [self._python, "-m", "graft", "serve", "--config", f"{name}.toml"]
        member = subprocess.Popen(command, cwd=self.home, env=self._variables, umask=0o077)
        self.members[name] = self._stack.enter_context(member)
        self._stack.callback(member.kill)

    async def for_each_team(self, scenario):
        async def run(team):
            async with Client(f"unix:{self.home}/a/socket", namespace=team, patience_seconds=120) as client:

                async def are_live():
                    return sum(member.live for member in await client.members()) == 3

                await until(are_live, 300)
                await scenario(client, str(USERS[team]), self.home / team)

        async with trio.open_nursery() as nursery:
            for team in USERS:
                nursery.start_soon(run, team)


@pytest.fixture(scope="module")
def cluster():
    if missing_capabilities():
        pytest.skip("needs root")
    with tempfile.TemporaryDirectory(dir="/tmp") as name, ExitStack() as stack:
        yield Cluster(Path(name), stack)


def compile_flow(directory, text):
    (directory / "flow.toml").write_text(f'graft = 1\nname = "f"\n{text}')
    return compile_file(directory / "flow.toml").plan


async def outputs(client, run_id):
    view = await client.wait(run_id)
    assert view.status == "succeeded", view.error
    return view.outputs


@pytest.mark.release
async def test_files_and_large_values_cross_members_and_are_cached_per_team(cluster, tmp_path):
    flow = """
    outputs = { file = "${ read.out }", large = "${ count.out }" }
    nodes.file = { run = "id -u > f", output = "file", output_path = "f", cache = "1h", runs_on.name = "a" }
    nodes.large = { run = "printf '%2000000s' $(id -u)", cache = "1h", runs_on.name = "a" }
    nodes.read = { run = "cat", stdin = "${ file.out }", runs_on.name = "b" }
    nodes.count = { run = "awk '{ print $1, length }'", stdin = "${ large.out }", runs_on.name = "b" }
    """
    plan = compile_flow(tmp_path, flow)

    async def scenario(client, uid, home):
        for run_id in ("first", "second"):
            await client.start(plan, run_id=run_id, bundle=tmp_path)
            assert await outputs(client, run_id) == {"file": uid, "large": f"{uid} 2000000"}
        reasons = {event.reason.partition(",")[0] for event in await client.events("second")}
        assert {"taken from first/file", "taken from first/large"} <= reasons

    await cluster.for_each_team(scenario)


async def test_undo_hooks_retry_and_upgrade_run_as_the_teams_user(cluster, tmp_path):
    flow = """
    outputs.paid = "${ pay.out }"
    on.failure.run = "id -u > ~/notified"
    [nodes.pay]
    run = "echo try >> $GRAFT_SCRATCH/tries; cp $GRAFT_SCRATCH/tries ~; test -e ~/funds && cat"
    stdin = "${ book.out[1] }"
    runs_on.name = "b"
    [nodes.book]
    for_each = [0, 1]
    runs_on.name = "a"
    run = "echo $N $(id -u) > f$N"
    env.N = "${ item }"
    output = "file"
    output_path = "f${ item }"
    undo = { run = "echo $(cat) $(id -u) >> ~/undone", stdin = "${ book.out }" }
    """
    plan, changed = compile_flow(tmp_path, flow), compile_flow(tmp_path, flow.replace("&& cat", "&& tr ' ' -"))

    async def fail(client, uid, home):
        await client.start(plan, run_id="saga", bundle=tmp_path)
        assert (await client.wait("saga")).status == "failed"
        assert sorted((home / "undone").read_text().splitlines()) == [f"{item} {uid} {uid}" for item in (0, 1)]
        await outputs(client, "saga~1")
        assert (home / "notified").read_text() == f"{uid}\n"

    async def repair(client, uid, home):
        (home / "funds").touch()
        await client.retry("saga")
        assert await outputs(client, "saga") == {"paid": f"1 {uid}"}
        assert (home / "tries").read_text() == "try\n" * 2
        await client.upgrade("saga", changed, on_stale="keep")  # The success has deleted its scratch files.
        assert await outputs(client, "saga") == {"paid": f"1-{uid}"}
        assert f"from plan {short_hash(plan)} to {short_hash(changed)}" in str(await client.events("saga"))

    await cluster.for_each_team(fail)
    await until(lambda: not glob(f"{cluster.home}/b/scratch/*/tries"))  # encryption archives them
    await cluster.for_each_team(repair)


@pytest.mark.release
async def test_a_crash_stops_steps_and_they_continue_with_their_files(cluster, tmp_path):
    flow = """
    outputs.lines = "${ use.out }"
    nodes.make = { run = "id -u | tee f > $GRAFT_SCRATCH/s", output = "file", output_path = "f", runs_on.name = "b" }
    [nodes.use]
    run = "test -L ~/pid || { ln -s $$ ~/pid; exec sleep 600; }; cat - $GRAFT_SCRATCH/s; id -u"
    stdin = "${ make.out }"
    output = "lines"
    runs_on.name = "b"
    """
    plan, pids = compile_flow(tmp_path, flow), []

    async def start(client, uid, home):
        await client.start(plan, run_id="crash", bundle=tmp_path)
        await until((home / "pid").is_symlink)
        pids.append(int(os.readlink(home / "pid")))

    async def finish(client, uid, home):
        assert await outputs(client, "crash") == {"lines": [uid] * 3}

    await cluster.for_each_team(start)
    cluster.members["b"].kill()
    await until(lambda: cluster.members["b"].poll() and not any(map(start_time, pids)))
    cluster.start("b")
    await cluster.for_each_team(finish)
