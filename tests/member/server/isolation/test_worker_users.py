"""A member process that is not root, has only the documented capabilities, and runs steps as two other users."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

from graft.client import Client
from graft.plan.artifacts import stored_file
from graft.platform.privileges import CAPABILITIES, missing_capabilities
from graft.platform.processes import start_time
from graft.security.certs import generate_dev_certificates
from graft_dsl import compile_file
from tests.support.plugins import install_plugins
from tests.support.waiting import until

pytestmark = pytest.mark.slow
MEMBER, STEPS, TEAM = 61000, 61001, 61002
SETTINGS = f"""
node_id = "a"
discovery.founders = ["a"]
transport = {{ listen_host = "127.0.0.1", listen_port = 0 }}
storage = {{ directory = "data", quota = "256MiB", map_size = "1GiB" }}
engine = {{ lease = "120s", drain_timeout = "1s" }}
security = {{ ca_file = "certs/ca.crt", cert_file = "certs/a.crt", key_file = "certs/a.key" }}
resources = {{ worker_user = "{STEPS}", worker_processes = 1 }}
encryption.key_file = "certs/master.key"
executors.hpc.type = "detached"
executors.hpc.pass_environment = ["PYTHONPATH"]
namespaces.team.worker_user = "{TEAM}"
"""


def public_python(variables):
    """Return an interpreter that other users can run. That of the tests may be in a private home directory."""
    for python in (sys.executable, os.path.realpath(sys.executable)):
        with suppress(OSError, subprocess.CalledProcessError):
            command = [python, "-c", "import graft, msgspec"]
            subprocess.run(command, user=STEPS, env=variables, cwd="/", capture_output=True, check=True)
            return python
    pytest.skip("needs a Python that other users can read")


@pytest.fixture(scope="module")
def home():
    if missing_capabilities() or not shutil.which("setpriv"):
        pytest.skip("needs root and setpriv")
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        home = Path(name)
        packages = [path for path in sys.path if "site-packages" in path or not path.startswith(sys.base_prefix)]
        variables = {"PATH": os.defpath, "PYTHONPATH": os.pathsep.join([install_plugins(home / "site"), *packages])}
        generate_dev_certificates(home / "certs", "graft", ["a"])
        (home / "graft.toml").write_text(SETTINGS)
        (home / "certs/master.key").touch(0o600)
        (home / "certs/master.key").write_text("k" * 40)
        home.chmod(0o755)
        for path in (home, *home.rglob("*")):
            os.chown(path, MEMBER, MEMBER, follow_symlinks=False)
        granted = ",".join(["-all", *(f"+{name.lower()}" for name in CAPABILITIES)])
        command = ["setpriv", f"--reuid={MEMBER}", f"--regid={MEMBER}", "--clear-groups", "--no-new-privs"]
        command += [f"--{kind}={granted}" for kind in ("inh-caps", "ambient-caps", "bounding-set")]
        command += [public_python(variables), "-m", "graft", "serve", "--config", "graft.toml"]
        with subprocess.Popen(command, cwd=home, env=variables) as member:
            try:
                yield home
            finally:
                member.terminate()


@pytest.fixture
def run(home, tmp_path):
    async def run(namespace, flow, *, meanwhile=None, status="succeeded"):
        (tmp_path / "flow.toml").write_text(f'graft = 1\nname = "f"\n{flow}')
        async with Client(f"unix:{home}/data/socket", namespace=namespace) as client:
            await until(client.status, 300)
            run_id = await client.start(compile_file(tmp_path / "flow.toml").plan, bundle=tmp_path)
            if meanwhile:
                await meanwhile(client, run_id)
            view = await client.wait(run_id)
        assert view.status == status, view.error
        return view.outputs["o"] if status == "succeeded" else view.error

    return run


def shell(script):
    return f"outputs.o = '${{ a.out }}'\n[nodes.a]\noutput = 'lines'\nrun = '''{script}'''\n"


@pytest.mark.parametrize(("namespace", "uid"), [("default", STEPS), ("team", TEAM)])
async def test_steps_have_their_user_and_no_capabilities(run, namespace, uid):
    lines = await run(namespace, shell("id -u; id -G; grep -E '^Cap(Inh|Prm|Eff|Amb)' /proc/self/status | cut -f2"))
    assert lines == [str(uid)] * 2 + ["0" * 16] * 4


async def test_a_pattern_follows_no_link_out_of_the_working_directory(run):
    script = "touch $GRAFT_SCRATCH/f; ln -s $GRAFT_SCRATCH results"
    node = f"nodes.a = {{ run = '{script}', output = 'files', output_path = 'results/*' }}"

    async def inspect(client, run_id):
        [step] = (await client.wait(run_id)).steps
        assert (step.status, step.has_out) == ("waiting", False)
        assert "skips links that lead outside: results" in str(step.error)
        await client.cancel(run_id)

    await run("team", node, meanwhile=inspect, status="cancelled")


async def test_a_step_can_access_nothing_of_the_member_or_another_namespace(run, home):
    writer = "nodes.w = { run = 'echo x | tee f $GRAFT_SCRATCH/f', output = 'file', output_path = 'f' }\n"

    async def inspect(client, run_id):  # a finished run's directories would be archived
        await until(client.inbox)
        await check_inaccessible(run, home)
        await client.cancel(run_id)

    await run(
        "default",
        writer + "nodes.z = { wait = 'approval', ask = 'ok?', needs = ['w'] }",
        meanwhile=inspect,
        status="cancelled",
    )


async def check_inaccessible(run, home):
    data = home / "data"
    paths = [data, *home.glob("certs/*.key"), *(path for path in data.rglob("*") if path.lstat().st_uid != TEAM)]
    paths = [path for path in paths if not path.is_relative_to(data / f"files-{TEAM}")]
    for pattern in ("socket", "logs/*/w.log", "scratch/*/f", "bundles/*/*/f", f"files-{STEPS}/*"):
        assert any(path.match(pattern) for path in paths), pattern
    names = " ".join(f'"{path}"' for path in paths)
    script = f'for p in {names}; do if [ -w "$p" ] || [ -f "$p" -a -r "$p" ]; then basename "$p"; fi; done'
    assert set(await run("team", shell(script))) <= {"format", "member.json", ".origin", ".gitignore"}


async def test_files_and_large_values_pass_between_steps_and_through_the_cache(run, home, tmp_path):
    (tmp_path / "tasks.py").write_text(
        "import os\ndef large():\n    return os.urandom(1 << 20).hex()\ndef head(text):\n    return text[:20]"
    )
    flow = """
    outputs.o = "${ [use.out, head.out] }"
    nodes.make = { run = 'echo $$ > f', output = "file", output_path = "f", cache = "1h" }
    nodes.use = { run = 'cat "$F"', env.F = "${ make.out }" }
    nodes.large = { python = "tasks:large", cache = "1h" }
    nodes.head = { python = "tasks:head", with.text = "${ large.out }" }
    """
    first = await run("team", flow)
    blobs = list(home.glob(f"data/files-{TEAM}/{'?' * 64}"))
    assert {blob.stat().st_uid for blob in blobs} == {MEMBER}
    # The snapshot of the run's files has the content of `f`, so it replaces the store's link to that blob.
    *_, large = sorted(blobs, key=os.path.getsize)
    assert large.samefile(home / "data/files" / large.name)
    for blob in blobs:  # as a restart does
        blob.unlink()
    assert await run("team", flow) == first


async def test_a_step_cannot_obtain_another_namespaces_file_by_its_hash(run, tmp_path):
    make = "outputs.o = '${ a.out }'\nnodes.a = { run = 'echo private > f', output = 'file', output_path = 'f' }"
    file = await run("default", make)
    (tmp_path / "reference").write_text(reference := json.dumps(stored_file("f", file["size"], file["sha256"])))
    (tmp_path / "tasks.py").write_text("def read(file):\n    return open(file).read()")
    as_input = f"nodes.a = {{ python = 'tasks:read', with.file = '${{ {reference.replace('true', 'True')} }}' }}"
    for flow in ("nodes.a = { run = 'cat reference', output = 'json' }", as_input):
        assert "team has no stored file" in str(await run("team", flow, status="failed"))
    assert await run("team", make) == file


async def test_a_local_step_receives_the_files_of_a_job(run):
    flow = """
    outputs.o = "${ use.out }"
    nodes.make = { run = 'echo 1 | tee f > g', output = "file", output_path = "f", executor = "hpc" }
    nodes.use = { run = 'echo 2 >> g; cat "$F" g', env.F = "${ make.out }", output = "lines" }
    """
    assert await run("team", flow) == ["1", "1", "2"]


async def test_the_member_reads_logs_and_stops_steps(run):
    async def cancel(client, run_id):
        async def printed():
            return [int(line.text) async for line in client.logs(run_id) if line.text.isdigit()]

        [pid] = await until(printed)
        await client.cancel(run_id)
        await until(lambda: not start_time(pid))

    await run("team", shell("echo $$; exec sleep 600"), meanwhile=cancel, status="cancelled")


@pytest.mark.release
async def test_a_retry_can_modify_the_archived_files_of_its_run(run, home):
    async def retry(client, run_id):
        assert (await client.wait(run_id)).status == "failed"
        await until(lambda: not list(home.glob("data/*/*/tries")))
        await client.retry(run_id)

    script = "echo x | tee -a tries >> $GRAFT_SCRATCH/tries; mkdir first && exit 1; cat tries $GRAFT_SCRATCH/tries"
    assert await run("team", shell(f"{script}; stat -c %u:%a ."), meanwhile=retry) == [*"xxxx", f"{TEAM}:700"]


@pytest.mark.release
async def test_namespaces_have_their_own_shared_hosts_and_read_only_code(run, home, tmp_path):
    (tmp_path / "tasks.py").write_text("import os\ndef who():\n    return [os.getuid(), os.getpid(), os.getcwd()]")
    flow = 'hosts = "shared"\noutputs.o = "${ a.out }"\nnodes.a.python = "tasks:who"'
    ours, theirs = await run("default", flow), await run("team", flow)
    assert (ours[0], theirs[0]) == (STEPS, TEAM)
    assert await run("team", flow) == theirs
    assert [os.stat(directory).st_mode & 0o777 for _, _, directory in (ours, theirs)] == [0o500] * 2
    job = 'hosts = "shared"\noutputs.o = "${ a.out }"\nnodes.a = { executor = "hpc", run = "%s" }'
    assert await run("team", job % "head -c 6 tasks.py | tee $GRAFT_SCRATCH/f") == "import"
    assert "scratch directory" in str(await run("team", job % "touch f", status="failed"))
