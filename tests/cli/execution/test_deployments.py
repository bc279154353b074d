"""`graft deploy`, `graft flows` and `graft run NAME`."""

import json
import os
import shutil
import signal
from pathlib import Path

import pytest

from graft.cli.options import deployed_flow
from graft.errors import InvalidParams, UnknownFlow
from graft.sdk import functions as library
from graft.storage.lock import LOCK, read_lock_owner
from graft.use_cases.connections.data_directory import has_owner
from tests.support.background import background_server
from tests.support.waiting import until_sync

HEAD = "graft = 1\nname = 'etl'\n"
OUTPUT = "[outputs]\nout = '${ a.out }'\n"
VALUE = HEAD + "[params]\nn = { type = 'int', default = 1 }\n[nodes.a]\nvalue = '${ params.n * 2 }'\n" + OUTPUT
READ = HEAD + OUTPUT + "[nodes.a]\nrun = 'cat word.txt'\n"
CAT = HEAD + OUTPUT + "[params]\nfile.type = 'string'\n[nodes.a]\nexec = ['cat', '${ params.file }']\n"
DAILY = "[[schedules]]\ncron = '0 6 * * *'\n"


@pytest.fixture
def ok(graft):
    def call(*argv):
        result = graft(*argv)
        assert result.code == 0, result.err
        return result.out

    return call


@pytest.fixture
def deploy(ok, write):
    def call(text, word="one", *options):
        write("src/flow.toml", text)
        write("src/word.txt", word)
        return ok("deploy", "src", *options)

    return call


@pytest.fixture(params=["local", "server"])
def anywhere(request, tmp_path, monkeypatch):
    if request.param == "local":
        yield
        return
    with background_server(tmp_path) as address:
        monkeypatch.setenv("GRAFT_SERVER", address)
        yield


def output(text):
    return json.loads(text)["out"]


def test_deploy_run_roll_back_and_remove(anywhere, graft, ok, deploy):
    assert deploy(READ) == "deployed etl version 1\n"
    assert deploy(READ) == "etl is unchanged at version 1\n"
    assert deploy(READ + "timeout = '1m'\n" + DAILY, "two", "--reason", "better").splitlines() == [
        "deployed etl version 2, replacing version 1",
        "~ node a",
        "    timeout  none → 1m",
        "+ schedule etl",
        "~ file flow.toml",
        "~ file word.txt",
    ]
    shutil.rmtree("src")
    assert output(ok("run", "etl")) == "two"
    assert "better" in ok("flows")
    assert "0 6 * * * UTC, next at" in ok("flows", "show", "etl")
    assert ok("flows", "show", "etl", "--version", "1", "--source") == READ
    assert "- schedule etl" in ok("flows", "rollback", "etl")
    assert (output(ok("run", "etl")), ok("schedule", "ls")) == ("one", "")
    assert "no stored predecessor" in graft("flows", "rollback", "etl").err
    assert "stored versions: 1, 2" in graft("flows", "rollback", "etl", "--to", "9").err
    assert "did you mean etl?" in graft("run", "etll").err
    ok("flows", "rm", "etl")
    assert (ok("flows", "--json"), graft("flows", "rm", "etl").code, graft("run", "etl").code) == ("", 2, 2)


def test_upgrade_to_a_name_uses_the_deployed_files(anywhere, graft, ok, deploy, write):
    script = READ.replace("cat word.txt", "sh word.sh")
    for word in ("one", "two"):
        write("src/word.sh", f"echo {word}")
        deploy(script)
        assert output(ok("run", "etl", "--id", "r")) == "one"
    shutil.rmtree("src")
    assert "word.sh has changed" in graft("upgrade", "r", "--to", "etl", "--plan").err
    assert output(ok("upgrade", "r", "--to", "etl")) == "two"
    assert "did you mean etl?" in graft("upgrade", "r", "--to", "etll").err


def test_a_param_cannot_silently_select_an_outdated_copy(graft, ok, deploy, write):
    deploy(CAT)
    write("word.txt", "one")
    assert output(ok("run", "etl", "--file", "word.txt", "--id", "r")) == "one"
    write("word.txt", "two")
    rejected = graft("run", "etl", "--file", "./word.txt")
    assert (rejected.code, "differs from the deployed copy" in rejected.err) == (2, True)
    assert output(ok("run", "etl", "--file", os.path.abspath("word.txt"))) == "two"
    assert output(ok("run", "etl", "--file", "word.txt", "--id", "r")) == "one"
    assert "`file` is the deployed ." in graft("run", "etl", "--file", ".").err
    deploy(CAT.replace("file.type", "file.default = 'word.txt'\nfile.type"))
    assert output(ok("run", "etl")) == "one"


def test_show_reports_a_missing_scheduler(graft, deploy):
    deploy(READ + DAILY)
    assert "no scheduler is running" in graft("flows", "show", "etl").err


@pytest.mark.slow
def test_the_library_starts_a_flow_by_name(anywhere, deploy, write, request):
    request.addfinalizer(library.shutdown)
    params = {"file": "word.txt"}
    for word in ("one", "two"):
        deploy(CAT, word)
        shutil.rmtree("src")
        assert library.run("etl", params) == {"out": word}
        assert library.run("etl", params, id="r") == {"out": "one"}
    run = library.get_run("r", "etl")
    run.retry("a")
    assert (run.result(), library.resume_runs("etl")) == ({"out": "one"}, [])
    with pytest.raises(UnknownFlow, match="no file or deployed flow etll"):
        library.run("etll")
    write("word.txt", "three")
    with pytest.raises(InvalidParams, match="differs from the deployed copy"):
        library.run("etl", params)


def test_a_rollback_skips_a_version_that_was_rolled_back(ok, deploy):
    deploy(READ, "good")
    for word in ("bad", "worse"):
        deploy(READ, word)
        ok("flows", "rollback", "etl")
        assert json.loads(ok("flows", "show", "etl", "--json"))["version"] == 1


def test_params_and_location_flags(graft, ok, deploy):
    deploy(VALUE, "", "--data", "other")
    assert output(ok("run", "etl", "--n", "-4", "--data", "other")) == -8
    assert "--n" in ok("run", "--data=other", "etl", "--help").partition("Parameters of etl")[2].partition("Options")[0]
    assert graft("run", "etl", "--n", "x", "--data", "other").code == 2
    assert "need a flow file" in graft("run", "etl", "--ephemeral", "--data", "other").err
    assert "there is no file etl" in graft("run", "etl").err


def test_a_path_wins_over_a_name(ok, deploy, write):
    deploy(VALUE)
    write("etl/flow.toml", VALUE.replace("* 2", "* 3"))
    assert output(ok("run", "etl")) == 3


def test_a_start_can_be_repeated_after_a_deploy(ok, deploy):
    deploy(VALUE)
    ok("run", "etl", "--id", "r")
    deploy(VALUE.replace("* 2", "* 3"))
    assert [output(ok("run", "etl", "--id", run_id)) for run_id in "rs"] == [2, 3]


def test_a_replaced_version_is_never_started(graft, ok, deploy, monkeypatch):
    deploy(VALUE)
    stale = deployed_flow.read(deployed_flow.Location(), lambda reader: deployed_flow.deployed_start(reader, "etl", {}))
    deploy(VALUE.replace("* 2", "* 3"))
    monkeypatch.setattr(deployed_flow, "find_deployed", lambda *_: (stale, None))
    assert "was redeployed" in graft("run", "etl").err
    assert ok("runs", "--json") == ""


def test_a_dry_run_stores_nothing(ok, deploy):
    assert deploy(READ, "one", "--dry-run") == "would deploy etl\n"
    assert not Path(".graft").exists()
    deploy(READ)
    report = json.loads(deploy(READ, "two", "--dry-run", "--json"))
    assert report["changes"] == [{"subject": "file", "name": "word.txt", "change": "changed", "fields": []}]
    assert json.loads(ok("flows", "--json"))["version"] == 1


def test_a_run_keeps_its_version_for_undo_and_retry(graft, ok, deploy, tmp_path):
    text = (
        READ
        + f"needs = ['gate']\nundo = {{ run = 'cp word.txt {tmp_path}/undone' }}\n[nodes.gate]\nwait = 'approval'\n"
    )
    text += f"[nodes.b]\nneeds = ['a']\nrun = 'test -e {tmp_path}/undone'\n"
    deploy(text)
    assert graft("run", "etl", "--id", "r").code == 3
    deploy(text, "two")
    ok("flows", "rm", "etl")
    graft("approve", "r", "gate")
    graft("resume", "r")
    assert Path("undone").read_text() == "one"
    assert output(ok("retry", "r")) == "one"


def test_the_cache_follows_the_deployed_files(ok, deploy):
    text = HEAD + OUTPUT + "[nodes.a]\nfor_each = [1]\nrun = 'cat word.txt; echo \" $$\"'\ncache = '1d'\n"
    deploy(text)
    first = output(ok("run", "etl"))
    deploy(text, "two")
    assert output(ok("run", "etl"))[0].startswith("two")
    ok("flows", "rollback", "etl")
    assert output(ok("run", "etl")) == first


def test_reusing_results_compares_the_deployed_files(graft, ok, deploy):
    text = READ + "[nodes.b]\nvalue = '${ a.out }'\n"
    deploy(text)
    ok("run", "etl")
    assert output(ok("run", "etl", "--from", "b")) == "one"
    deploy(text, "two")
    result = graft("run", "etl", "--from", "b")
    assert (result.code, "word.txt" in result.err) == (2, True)


@pytest.mark.release
def test_python_steps_use_the_deployed_files_and_the_callers_variables(ok, write, monkeypatch):
    write(
        "pipeline.py",
        """
        import os
        from pathlib import Path
        import graft

        @graft.task
        def read() -> str:
            import deployed_words
            return deployed_words.WORD + Path("word.txt").read_text() + os.environ["SUFFIX"]

        @graft.flow
        def etl():
            return {"out": read()}
        """,
    )
    for word in "ax":
        write("deployed_words.py", f"WORD = '{word}'")
        write("word.txt", word.upper())
        ok("deploy", "pipeline.py")
    ok("flows", "rollback", "etl")
    monkeypatch.setenv("SUFFIX", "!")
    assert output(ok("run", "etl")) == "aA!"


def test_without_a_bundle_runs_use_the_directory(graft, ok, write):
    write("src/flow.toml", READ)
    assert "edits apply at once" in graft("deploy", "src", "--no-bundle").err
    write("src/word.txt", "later")
    assert output(ok("run", "etl")) == "later"
    assert ok("flows", "show", "etl", "--source") == READ


def test_credentials_and_the_data_directory_are_not_deployed(graft, ok, write):
    write("flow.toml", READ)
    write(".env", "A=1")
    assert ".env" in graft("deploy", ".", "--data", "state").err
    assert "unchanged" in ok("deploy", ".", "--data", "state")
    assert json.loads(ok("flows", "show", "etl", "--source", "--json", "--data", "state"))["files"] == ["flow.toml"]


def test_a_deployment_takes_over_schedules(graft, ok, deploy, write):
    write("old.toml", VALUE + DAILY + "name = 'old'\n")
    ok("schedule", "add", "old.toml")
    assert "- schedule etl:old" in deploy(VALUE + DAILY)
    assert "use `graft deploy`" in graft("schedule", "add", "old.toml").err
    ok("backfill", "etl", "--from", "2024-01-01", "--to", "2024-01-02")
    assert ok("runs").count("etl@2024-01-0") == 2


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:subprocess .* is still running")  # the daemon outlives its command
def test_a_detached_deploy_runs_its_schedule_and_survives_a_crash(ok, deploy, monkeypatch, tmp_path):
    seen = tmp_path / "seen"
    text = HEAD + f"[nodes.a]\nrun = 'echo $(cat word.txt) $STAGE >> {seen}'\n[[schedules]]\nevery = '1s'\n"
    try:
        for word, stage in (("one", "test"), ("two", "live")):
            monkeypatch.setenv("STAGE", stage)
            deploy(text, word, "--detach")
            until_sync(lambda line=f"{word} {stage}": seen.exists() and line in seen.read_text())
        deploy(READ, "three")
    finally:
        if (daemon := read_lock_owner(Path(".graft", LOCK))).is_alive():  # without a schedule, it exits when idle
            os.kill(daemon.pid, signal.SIGKILL)
    until_sync(lambda: not has_owner(".graft"))
    assert output(ok("run", "etl")) == "three"


def test_deploy_and_rollback_report_triggers_and_pauses(anywhere, graft, ok, deploy, write, tmp_path):
    secret = "[secrets]\nHOOK.env = 'HOOK'\n"
    triggers = f"[[triggers]]\nwebhook = 'token'\nsecret = 'HOOK'\n[[triggers]]\nfile = '{tmp_path}/%s'\n"
    write("src/flow.toml", VALUE + secret + triggers % "*.csv" + DAILY)
    first = graft("deploy", "src").err
    assert "POST /api/v1/flows/etl/triggers/webhook" in first
    assert ("webhooks need" in first) == ("GRAFT_SERVER" not in os.environ)
    ok("schedule", "pause", "etl", "--reason", "charges twice")
    renamed = triggers.replace("webhook", "name = 'push'\nwebhook") % "*.txt"
    monthly = f"[[triggers]]\nname = 'monthly'\nfile = '{tmp_path}/*.csv'\n"
    write("src/flow.toml", VALUE + secret + renamed + monthly + DAILY + "name = 'night'\n")
    warnings = graft("deploy", "src", "--dry-run").err
    assert "`push` does not know the delivery ids of `webhook`" in warnings
    assert "`monthly` will start runs for the files that `file` has already handled" in warnings
    deployed, rolled_back = graft("deploy", "src").err, graft("flows", "rollback", "etl").err
    assert "etl:night: 0 6 * * * UTC, paused" in deployed
    assert "etl: 0 6 * * * UTC, paused" in rolled_back
    assert all("`etl:night` does not know the runs of `etl`" in text for text in (warnings, deployed))
    assert "`etl` does not know the runs of `etl:night`" in rolled_back


def test_renaming_a_schedule_of_an_undeployed_flow_warns(graft, write):
    write("src/flow.toml", VALUE + DAILY)
    assert "does not know" not in graft("schedule", "add", "src").err
    write("src/flow.toml", VALUE + DAILY + "name = 'night'\n")
    for command in (("deploy", "--dry-run"), ("schedule", "add")):
        assert "`etl:night` does not know the runs of `etl`" in graft(*command, "src").err
