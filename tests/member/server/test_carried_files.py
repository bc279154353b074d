"""A step sees the files that the steps before it have left on other members, or parks if it uses one that it lacks."""

import os
from contextlib import asynccontextmanager
from textwrap import dedent
from types import SimpleNamespace

import pytest
import trio

from graft.api.json_records import walk_steps
from graft.service.carried_files import journal
from graft.storage.blobs import BlobDirectory
from graft.use_cases.flows.loading import compile_flow
from graft_dsl import compile_file
from tests.member.server.harness import Field
from tests.support.waiting import until

pytestmark = pytest.mark.slow

READER = 'needs = ["write"], affinity.apart_from = ["write"]'


@pytest.fixture
def cluster(tmp_path):
    @asynccontextmanager
    async def serve(base=tmp_path, **settings):
        field = Field(base, "abc")
        directory = base / "flow"
        directory.mkdir()

        async def run(text, params=None, *, is_bundled=True):
            (directory / "flow.toml").write_text(dedent(text))
            location = {"bundle" if is_bundled else "base": directory}
            return await client.wait(await client.start(compile_file(directory / "flow.toml").plan, params, **location))

        async def run_python(text):
            (directory / "flow.py").write_text(dedent(text))
            compiled = await trio.to_thread.run_sync(compile_flow, str(directory / "flow.py"))
            return await client.wait(await client.start(compiled.plan, bundle=directory))

        async def exchange(write, read, head="", reader="", params=None):
            """Run two commands on different members."""
            nodes = f"nodes.write.run = '''{write}'''\nnodes.read = {{ {READER}, run = '''{read}''' {reader} }}"
            return await run(f"{head}\n{nodes}\noutputs.read = '${{ read.out }}'", params)

        async with field.together("abc", **{"engine.lease": "30s"} | settings) as members, field.client() as client:
            await until(lambda: all(len(process.member.host.engine.state.members) == 3 for process in members.values()))
            await until(lambda: all(process.has_joined for process in members.values()))
            await until(lambda: members["a"].member.host.engine.state.meta.first_strict_run)
            yield SimpleNamespace(
                run=run, run_python=run_python, exchange=exchange, client=client, directory=directory, members=members
            )

    return serve


def read_by(view):
    assert view.status == "succeeded", view.error or view.steps
    return view.outputs["read"]


def parked(view):
    """Return the message of the first parked step."""
    errors = [step.error for step in walk_steps(view.steps) if step.status == "waiting" and step.error]
    assert errors, (view.status, view.outputs, view.error, view.warnings)
    assert errors[0].type == "missing_files"
    return f"{errors[0].title}; {errors[0].detail}"


async def test_files_follow_a_run(cluster, tmp_path):
    async with cluster() as flows:
        gather = """
            [nodes.build]
            for_each = ["a", "b", "c"]
            run = 'mkdir -p out; echo "$PART" > "out/$PART.txt"'
            env.PART = "${ item }"
            affinity.spread = "members"
            [nodes.gather]
            needs = ["build"]
            run = "cat out/*.txt | xargs"
            [outputs]
            read = "${ gather.out }"
        """
        view = await flows.run(gather)
        assert (read_by(view), view.warnings) == ("a b c", ())
        assert len({item.member for item in view.steps[0].children}) == 3

        (flows.directory / "gone").write_text("bundled")
        write = """rm gone; mkdir -m 750 empty; echo 'echo hi' > tool; chmod 4751 tool; touch -d @1000 tool
            ln -s "$PWD/tool" link; echo private > "$GRAFT_SCRATCH/x"; touch $'not-utf8-\\xff'"""
        read = """stat -c '%a %Y' tool; stat -c %a empty; sh link
            cat "$GRAFT_SCRATCH/x"; ls gone not-* 2>&- | wc -l || :"""
        assert read_by(await flows.exchange(write, read)).split("\n") == ["751 1000", "750", "hi", "private", "1"]

        # A later step can collect them, and a flow without a bundle shares only its scratch directory.
        view = await flows.exchange(
            "mkdir out; echo 1 > out/x", "true", reader=', output = "files", output_path = "out"'
        )
        assert [file["path"] for file in read_by(view)] == ["out/x"]
        unbundled = f"""
            nodes.write.run = 'echo 1 > "$GRAFT_SCRATCH/x"; echo shared > kept'
            nodes.read = {{ {READER}, run = 'cat "$GRAFT_SCRATCH/x"; stat -c %i kept' }}
            outputs.read = "${{ read.out }}"
        """
        view = await flows.run(unbundled, is_bundled=False)
        assert read_by(view).split() == ["1", str((flows.directory / "kept").stat().st_ino)]

        # An output is newer than its bundled source, also on a member that unpacks the bundle later.
        assert read_by(await flows.exchange("cp gone built", "test built -nt gone && echo fresh")) == "fresh"
        view = await flows.exchange('echo "$GRAFT_SCRATCH/x"', 'true "$X"', reader=', env.X = "${ write.out }"')
        assert parked(view).startswith("the step uses an absolute path into the run's directory on another member")

        # Items that run one at a time build on each other.
        ledger = gather.replace("mkdir -p out;", 'echo "$PART" >> ledger; mkdir -p out;').replace(
            "cat out/*.txt", "cat ledger"
        )
        view = await flows.run(ledger.replace("env.PART", "max_parallel = 1\nenv.PART"))
        assert (read_by(view), view.warnings) == ("a b c", ())
        view = await flows.run(ledger)
        assert parked(view).startswith("the step uses ledger, which was changed differently on several members; build")

        # A failed attempt's files reach a retry, a `finally` step and a hook.
        failing = f"""
            nodes.write.run = "echo kept > x"
            nodes.read = {{ {READER}, run = "cat x; test -e tried || {{ touch tried; exit 1; }}" }}
            on.failure = {{ run = "ls x tried > {tmp_path}/hooked" }}
            outputs.read = "${{ read.out }}"
        """
        view = await flows.run(failing)
        assert view.status == "failed"
        await until(lambda: (tmp_path / "hooked").exists() and (tmp_path / "hooked").read_text() == "tried\nx\n")
        await flows.client.retry(view.run_id)
        assert read_by(await flows.client.wait(view.run_id)) == "kept"


@pytest.mark.release
async def test_a_step_that_uses_a_file_which_does_not_follow_parks(cluster, tmp_path, monkeypatch):
    secrets = 'params.key = { type = "string", secret = true }\nsecrets.token = { file = "%s" }' % (tmp_path / "token")
    (tmp_path / "token").write_text("declared-hunter2\n")
    monkeypatch.setattr(journal, "MAX_CHANGES", 20)
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text(os.urandom(32).hex())
    async with cluster(
        **{
            "engine.max_carried_size": "1KiB",
            "encryption.key_file": str(tmp_path / "key"),
            "security.secrets_key": os.urandom(32).hex(),
        }
    ) as flows:
        write = f"""head -c 2000 /dev/zero > large; echo small > small; echo hunter2-name > .env
            mkdir -p env/bin; touch env/pyvenv.cfg env/bin/tool; cp {tmp_path}/token copied
            echo is param-hunter2 > leaked"""
        write = write.replace("hunter2-name", "hunter''2-name").replace("param-hunter2", "param-hunter''2")
        params = {"key": "param-hunter2"}
        view = await flows.exchange(write, "cat small", secrets, params=params)
        assert (read_by(view), view.warnings) == ("small", ())
        view = await flows.exchange(write, "cat small", f'missing_files = "warn"\n{secrets}', params=params)
        (warning,) = view.warnings
        assert warning.startswith("read ran without ")
        reasons = {"large": journal.TOO_LARGE, "env/bin/tool": journal.TOOL}
        for name, reason in (reasons | dict.fromkeys((".env", "copied", "leaked"), journal.CREDENTIAL)).items():
            view = await flows.exchange(write, f"cat {name}", secrets, params=params)
            assert parked(view).startswith(f"the step uses {name.partition('/')[0]}, which {reason}; ")
            assert '`affinity = "write"`' in parked(view)
            assert "graft retry" not in parked(view)  # It would place the steps as before.
        stored = (BlobDirectory(tmp_path / name / "files") for name in "abc")
        assert not any(b"hunter2" in b"".join(blobs.read(blob)) for blobs in stored for blob in blobs.hashes())

        view = await flows.exchange("mkdir out; touch out/{1..30}", "ls out/* | wc -l || true")
        assert parked(view).startswith("the step uses out, which is part of a change of more than")
        view = await flows.exchange("touch x", "ls x || true", "carry_files = false")
        assert (read_by(view), "because of `carry_files = false`" in view.warnings[0]) == ("", True)
        view = await flows.exchange(write, f"touch {tmp_path}/began; cat large", 'missing_files = "fail"')
        assert "the step uses large, which exceeds" in view.error.title
        assert not (tmp_path / "began").exists()

        # A cached command is seen to use a file, and a function names one.
        (flows.directory / "hidden").write_text("cat large || true")
        view = await flows.exchange(write, 'eval "$(cat hidden)"', reader=', cache = "1d"')
        assert parked(view).startswith("the step uses large")
        (flows.directory / "sizes.py").write_text("import os\ndef exists(name='large'): return os.path.exists(name)")
        view = await flows.run(f"nodes.write.run = '''{write}'''\nnodes.read = {{ {READER}, python = 'sizes:exists' }}")
        assert parked(view).startswith("the step uses large")


CLONE = """
    nodes.clone.run = "test ! -e src && mkdir src && cd src && mkdir .git && echo v1 > .git/tag && touch main.c"
    [nodes.package]
    needs = ["clone"]
    for_each = [1, 2, 3, 4]
    run = "cat src/.git/tag || true"
    %s
    [outputs]
    read = "${ join(package.out, ' ') }"
"""
SQL = """import sqlite3, sys
with sqlite3.connect("sales", timeout=60) as db:
    print(db.execute(sys.argv[1]).fetchall())
"""
LOADS = """
    %s
    nodes.create.run = "python3 sql.py 'create table t (x)'"
    nodes.load = { needs = ["create"], for_each = [1, 2, 3], run = "python3 sql.py 'insert into t values (1)'" %s }
    nodes.count = { needs = ["load"], run = "python3 sql.py 'select count(*) from t'" }
    outputs.read = "${ count.out }"
"""


@pytest.mark.release
async def test_a_run_stays_where_its_files_are(cluster, tmp_path):
    async with cluster() as flows:
        view = await flows.run(CLONE % "")
        assert (read_by(view), view.warnings) == ("v1 v1 v1 v1", ())
        (stay,) = view.stays
        assert stay.startswith(f"the run stays on {view.steps[0].member}, because clone has left src/.git, which")
        # The copy of a successful run is gone, and the clone would refuse the part of its files that has followed.
        await flows.client.retry(view.run_id, "clone")
        assert read_by(await flows.client.wait(view.run_id)) == "v1 v1 v1 v1"

        view = await flows.run(CLONE % 'affinity.apart_from = ["clone"]')
        assert parked(view).startswith("the step uses src/.git")
        assert '`affinity = "clone"`' in parked(view)
        view = await flows.exchange("mkdir .pytest_cache; touch .pytest_cache/CACHEDIR.TAG", "true")
        assert (view.stays, view.warnings) == ((), ())

        (flows.directory / "sql.py").write_text(SQL)
        view = await flows.run(LOADS % ("", ""))
        assert (read_by(view), view.warnings) == ("[(3,)]", ())
        spread = ', affinity.spread = "members"'
        view = await flows.run(LOADS % ("", spread))
        assert "load changed sales differently on several members" in parked(view)
        naming = """missing_files = "fail"
            nodes.copy = { needs = ["load"], run = "cat sales" }
            finally.clean.run = 'wc sales'"""
        view = await flows.run(LOADS % (naming, spread))
        assert view.error.title.startswith("the step uses sales, which was changed differently")
        assert [step.status for step in view.steps if step.path == "clean"] == ["succeeded"]

        # A stamp follows without its environment, unless each member builds its own.
        build = "test -e stamp || { mkdir env; touch env/pyvenv.cfg stamp; }; ls -d e?v || true"
        view = await flows.exchange(build, build)
        assert parked(view).startswith("the step lists the directory that holds env, which is an environment")
        assert read_by(await flows.exchange(build, build, "carry_files = false")) == "env"
        view = await flows.exchange("mkdir -p empty data/sub; touch data/a", "echo */", "carry_files = false")
        assert (read_by(view), view.stays) == ("empty/", ())
        assert "because of `carry_files = false`" in view.warnings[0]


@pytest.mark.parametrize("order", ["", "; until test -e $TOP/$(($ITEM - 1)); do sleep 0.05; done"])
@pytest.mark.release
async def test_a_member_keeps_its_own_version_of_a_file(cluster, tmp_path, order):
    (tmp_path / "0").touch()
    async with cluster() as flows:
        (flows.directory / "ship").write_text("cat app.bin")
        view = await flows.run(f"""
            [nodes.target]
            for_each = [1, 2, 3]
            [nodes.target.nodes.start]
            affinity.spread = "members"
            env = {{ ITEM = "${{ item }}", TOP = "{tmp_path}" }}
            run = 'true{order}'
            [nodes.target.nodes.build]
            needs = ["start"]
            affinity = "start"
            env.ITEM = "${{ item }}"
            run = 'echo "$ITEM" > app.bin'
            [nodes.target.nodes.test]
            needs = ["build"]
            affinity = "start"
            env.ITEM = "${{ item }}"
            run = 'cd {tmp_path}; touch "$ITEM"; until test -e 1 -a -e 2 -a -e 3; do sleep 0.05; done'
            [nodes.target.nodes.ship]
            needs = ["test"]
            affinity = "start"
            run = 'eval "$(cat ship)"'
            [outputs]
            read = "${{ join([target.ship for target in target.out], ' ') }}"
        """)
        assert read_by(view) == "1 2 3"
        # No step lacks its own version, but only one is the run's final file.
        assert all(text.startswith("target/build changed app.bin differently") for text in view.warnings)


@pytest.mark.release
async def test_superseded_versions_do_not_count_towards_the_limit(cluster):
    async with cluster(**{"engine.max_carried_size": "1KiB"}) as flows:
        view = await flows.run(f"""
            nodes.first.run = "head -c 700 /dev/zero > x"
            nodes.write = {{ needs = ["first"], run = "head -c 800 /dev/zero > x" }}
            nodes.read = {{ {READER}, run = "wc -c < x" }}
            outputs.read = "${{ read.out }}"
        """)
        assert (read_by(view), view.warnings) == ("800", ())


PARTS = """
    from graft import Context, flow, task

    @task
    def write(ctx: Context, number: int) -> None:
        (ctx.scratch / f"part-{number}").touch()

    @task
    def gather(ctx: Context) -> int:
        return len(list(ctx.scratch.iterdir()))

    @flow%s
    async def parts() -> int:
        %s
        await write.map([1, 2, 3, 4, 5, 6])
        return await gather()
"""


@pytest.mark.release
async def test_the_tasks_of_an_async_flow_get_their_scratch_files(cluster):
    async with cluster() as flows:
        view = await flows.run_python(PARTS % ("", "await write(0)"))
        assert (view.outputs, view.warnings) == ({"result": 7}, ())
        view = await flows.run_python(PARTS % ("", ""))
        assert (view.outputs, view.warnings) == ({"result": 6}, ())
        view = await flows.run_python(PARTS % ("(carry_files=True)", ""))
        assert (view.outputs, view.warnings) == ({"result": 6}, ())


@pytest.mark.release
async def test_the_files_of_a_kept_step_survive_an_upgrade(cluster):
    async with cluster() as flows:
        (flows.directory / "source").write_text("old\n")
        view = await flows.exchange("echo kept > x; echo edited > source", "false")
        (flows.directory / "source").write_text("new\n")
        file = flows.directory / "flow.toml"
        file.write_text(file.read_text().replace("false", "cat x source"))
        plan = compile_file(file).plan
        await flows.client.upgrade(view.run_id, plan, (await flows.client.send_bundle(plan, flows.directory)).base)
        assert read_by(await flows.client.wait(view.run_id)) == "kept\nnew"


@pytest.mark.release
async def test_files_follow_to_a_step_with_other_labels(cluster):
    async with cluster(**{"resources.labels": {"gpu": "yes"}}) as flows:
        view = await flows.exchange("touch x", "ls x || true", reader=', runs_on.gpu = "yes"')
        assert (read_by(view), view.warnings) == ("x", ())


@pytest.mark.release
@pytest.mark.unforked
async def test_files_belong_to_the_user_of_the_steps(cluster, public_directory):
    async with cluster(public_directory, **{"resources.worker_user": "nobody"}) as flows:
        write = 'mkdir out; echo 1 > out/x; echo 2 > "$GRAFT_SCRATCH/x"'
        view = await flows.exchange(write, 'echo 3 >> out/x; stat -c %U out out/x "$GRAFT_SCRATCH/x"; cat out/x')
        assert read_by(view).split() == ["nobody", "nobody", "nobody", "1", "3"]
