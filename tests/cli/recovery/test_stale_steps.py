"""What each kind of reuse does about steps whose files have changed. `tests/reuse` generates further histories."""

import json
import os
import shutil
import tempfile
from pathlib import Path

import pytest
from attrs import evolve

from graft.api.inspection import RetryQuery
from graft.service.queries.inspection.joint_retries import joint_retry_effect
from graft.worker.cache import footprint_recorder

RELEASE = """
    fail_fast = false
    nodes.build = { run = "cp app.src app.bin", output = "file", output_path = "app.bin" %s }
    nodes.test = { run = "grep -q fixed app.src" %s }
    nodes.release = { needs = ["test"], run = 'cat "$BINARY"', env = { BINARY = "${ build.out }" } }
    outputs.released = "${ release.out }"
"""
CACHED = ', cache = "1d"'
KEPT = "app.src, which build reads, has changed, but the earlier result is kept; `graft retry ci --from build"


def fix_after_failure(graft, write, build="", test="", extra=""):
    write("flow.toml", RELEASE % (build, test) + extra)
    write("app.src", "buggy")
    assert graft("run", "flow.toml", "--id", "ci").code in (1, 3)
    write("app.src", "fixed")


@pytest.mark.parametrize(
    ("build", "options", "released"),
    [
        (CACHED, [], "fixed"),
        (', effect = "pure"', [], "fixed"),
        (CACHED, ["--stale", "keep"], "buggy"),
        ("", ["-q", "--stale", "keep"], "buggy"),
        ("", ["--stale", "rerun"], "fixed"),
        (', effect = "once"', ["--stale", "keep"], "buggy"),
    ],
)
def test_a_retry_reruns_or_names_a_stale_step(graft, write, build, options, released):
    fix_after_failure(graft, write, build)
    result = graft("retry", "ci", *options)
    assert json.loads(result.out) == {"released": released}
    assert (KEPT in result.err) == (released == "buggy")


@pytest.mark.parametrize(
    ("build", "options", "remedy"),
    [
        ("", ["--json"], "`--stale rerun`"),
        ("", ["--plan"], "`--stale rerun`"),
        (', effect = "once"', ["--stale", "rerun"], "`graft retry ci --from build`"),
    ],
)
def test_a_retry_stops_before_it_keeps_or_repeats_an_effect(graft, write, build, options, remedy):
    fix_after_failure(graft, write, build)
    result = graft("retry", "ci", *options)
    assert (result.code, remedy in result.err, Path("app.bin").read_text()) == (2, True, "buggy")


def test_a_bulk_retry_lists_the_runs_that_it_refuses(graft, write):
    fix_after_failure(graft, write)
    for option in ("--plan", "--yes"):
        result = graft("retry", "--all", option)
        assert (result.code, "run ci has stale steps" in result.err) == (1, True)


@pytest.mark.parametrize(("name", "code"), [("TARGET", 2), ("API_TOKEN", 0)])
def test_a_variable_that_a_kept_step_names_counts_unless_the_cache_ignores_it(graft, write, monkeypatch, name, code):
    write("flow.toml", f"nodes.a.run = 'test -n \"${name}\"'\nnodes.b = {{ needs = ['a'], run = 'test -e ok' }}")
    monkeypatch.setenv(name, "old")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    monkeypatch.setenv(name, "new")
    write("ok", "")
    assert graft("retry", "r").code == code


@pytest.mark.parametrize(("command", "code"), [("cat rows | wc -l", 2), ("true", 0)])
def test_a_deleted_output_counts_only_if_a_remaining_step_names_it(graft, write, command, code):
    nodes = "nodes.a.run = 'echo 1 > rows'\nnodes.b = { needs = ['a'], run = 'test -e ok' }"
    write("flow.toml", nodes + f"\nnodes.c = {{ needs = ['b'], run = '{command}' }}")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    os.remove("rows")
    write("ok", "")
    assert graft("retry", "r").code == code


@pytest.mark.parametrize(("command", "names_directory"), [("find data -type f", True), ("cat data/*", False)])
def test_the_refusal_says_if_a_step_names_only_the_directory(graft, write, command, names_directory):
    write("flow.toml", f"nodes.a.run = '{command}'\nnodes.b = {{ needs = ['a'], run = 'grep fixed data/b' }}")
    os.mkdir("data")
    write("data/b", "malformed")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("data/b", "fixed")
    result = graft("retry", "r")
    assert result.code == 2
    for text in ("data/b, in a directory that a names, has changed", "right for a step that only lists the names"):
        assert (text in result.err) == names_directory


def test_the_refusal_says_what_happens_to_an_edited_output(graft, write):
    write("flow.toml", "nodes.a.run = 'echo 1 > rows'\nnodes.b = { needs = ['a'], run = 'grep 2 rows' }")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("rows", "2")
    errors = graft("retry", "r").err
    assert "and overwrites rows; `--stale keep` continues with their results and your edit" in errors


def test_the_partial_work_of_the_failed_step_stops_no_retry(graft, write):
    second = "cat rows; sed -i s/1/2/ rows; test -e ok"
    write("flow.toml", f"nodes.a.run = 'echo 1 > rows'\nnodes.b = {{ needs = ['a'], run = '{second}' }}")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("ok", "")
    assert graft("retry", "r").code == 0


@pytest.mark.parametrize(("answer", "out"), [("r", '{"released": "fixed"}'), ("k", '{"released": "buggy"}'), ("", "")])
def test_a_retry_in_a_terminal_asks(graft, write, monkeypatch, answer, out):
    async def read_line(prompt):
        prompts.append(prompt)
        return answer

    prompts = []
    fix_after_failure(graft, write)
    monkeypatch.delenv("CI", raising=False)
    monkeypatch.setattr("graft.cli.approval_prompt.can_prompt", lambda: True)
    monkeypatch.setattr("graft.cli.approval_prompt._read_line", read_line)
    assert graft("retry", "ci").out.strip() == out
    assert prompts == ["Rerun build with everything that followed, or keep the results? r, k, or Enter to stop: "]


def test_an_answer_holds_only_for_the_stale_steps_that_the_question_named(graft, write, monkeypatch):
    async def read_line(prompt):
        write("notes", "edited")
        return "r"

    write("notes", "")
    fix_after_failure(graft, write, extra='nodes.mail.run = "cat notes; echo x >> mails"')
    monkeypatch.setattr("graft.cli.approval_prompt.can_prompt", lambda: True)
    monkeypatch.setattr("graft.cli.approval_prompt._read_line", read_line)
    result = graft("retry", "ci")
    assert (result.code, Path("mails").read_text()) == (2, "x\n")
    assert "notes, which mail reads, has changed; preview it again" in result.err


def test_stale_fail_changes_nothing(graft, write, monkeypatch):
    fix_after_failure(graft, write, CACHED)
    monkeypatch.setenv("GRAFT_STALE", "fail")
    refused = graft("retry", "ci")
    assert refused.code == 2
    assert "run ci has stale steps: app.src, which build reads, has changed" in refused.err
    assert Path("app.bin").read_text() == "buggy"


def test_a_step_upstream_of_a_finished_effect_is_not_rerun(graft, write):
    upload = 'nodes.upload = { needs = ["build"], run = "echo x >> uploads", effect = "once" }'
    fix_after_failure(graft, write, CACHED, extra=upload)
    assert "use `graft retry ci --from build`" in graft("retry", "ci", "--stale", "rerun").err
    assert Path("uploads").read_text() == "x\n"


def test_the_retry_of_a_parked_step_reruns_a_cached_one(graft, write):
    fix_after_failure(graft, write, CACHED, ', needs = ["build"], retry = { attempts = 1, then = "pause" }')
    assert json.loads(graft("retry", "ci").out) == {"released": "fixed"}


def test_run_retry_follows_the_same_rules(graft, write, tmp_path):
    from graft import get_run

    fix_after_failure(graft, write, CACHED)
    run = get_run("ci", data=tmp_path / ".graft")
    run.retry()
    assert run.result() == {"released": "fixed"}


def test_continuing_an_interrupted_run_stops_but_an_answer_only_warns(graft, write):
    write("flow.toml", 'nodes.build.run = "cat app.src"\nnodes.ok = { needs = ["build"], wait = "approval" }')
    write("app.src", "buggy")
    assert graft("run", "flow.toml", "--id", "ci").code == 3
    assert "warning" not in graft("resume", "ci").err
    write("app.src", "fixed")
    for command in (["resume", "ci", "--plan"], ["resume", "ci"], ["run", "flow.toml", "--id", "ci"]):
        assert graft(*command).code == 2
    assert KEPT in graft("resume", "ci", "--stale", "keep").err
    assert KEPT in graft("approve", "ci/ok").err


def test_a_resume_reruns_a_cached_step(graft, write):
    build = 'nodes.build = { run = "cp app.src app.bin", cache = "1d" }'
    write("flow.toml", build + '\nnodes.ok = { needs = ["build"], wait = "approval" }')
    write("app.src", "buggy")
    assert graft("run", "flow.toml", "--id", "ci").code == 3
    write("app.src", "fixed")
    assert (graft("resume", "ci").code, Path("app.bin").read_text()) == (3, "fixed")


SAMPLES = """
    nodes.align = { for_each = ["a", "b"], each_key = "${ item }", exec = ["cat", "${ item }.raw"], effect = "pure" }
    nodes.last = { needs = ["align"], run = "test -e ok" }
    outputs.aligned = "${ align.out }"
"""


@pytest.mark.parametrize("command", [["retry", "r"], ["upgrade", "r", "--to", "flow.toml"]])
def test_only_the_stale_item_of_a_map_reruns(graft, write, command):
    write("flow.toml", SAMPLES)
    write("a.raw", "1")
    write("b.raw", "1")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("b.raw", "2")
    write("ok", "")
    assert json.loads(graft(*command).out) == {"aligned": ["1", "2"]}
    events = [json.loads(line) for line in graft("events", "r", "--json").out.splitlines()]
    started = [event["path"] for event in events if "running" in event.values()]
    assert (started.count("align[a]"), started.count("align[b]")) == (1, 2)


REGIONS = """
    params.region.type = "string"
    nodes.extract = { run = 'echo "$REGION" > rows.csv', env = { REGION = "${ params.region }" }, cache = "1d" }
    nodes.report = { needs = ["extract"], run = "test ! -e outage; cat rows.csv" }
    outputs.report = "${ report.out }"
"""


def test_a_file_that_a_run_with_other_params_has_overwritten(graft, write):
    write("flow.toml", REGIONS)
    outage = write("outage", "")
    assert graft("run", "flow.toml", "--region", "eu", "--id", "eu").code == 1
    outage.unlink()
    assert graft("run", "flow.toml", "--region", "us").code == 0
    command = ("run", "flow.toml", "-q", "--region", "eu")
    assert "error: rows.csv, which extract writes, was overwritten" in graft(*command, "--only", "report").err
    assert json.loads(graft(*command, "--from", "report").out) == {"report": "eu"}
    assert graft("run", "flow.toml", "--region", "us").code == 0
    assert json.loads(graft("retry", "eu").out) == {"report": "eu"}


CHAIN = """
    nodes.compile.run = "%s app.src"
    nodes.link = { run = "cat", stdin = "${ compile.out }" }
    nodes.release = { run = "cat", stdin = "${ link.out }" }
"""


@pytest.mark.parametrize(
    ("file", "text", "subject"),
    [("app.src", "fixed", "app.src, which compile reads,"), ("flow.toml", CHAIN % "rev", "the definition of compile")],
)
def test_only_checks_all_ancestors_even_after_their_run_is_gone(graft, write, file, text, subject):
    write("flow.toml", CHAIN % "cat")
    write("app.src", "buggy")
    assert graft("run", "flow.toml", "--id", "first").code == 0
    write(file, text)
    assert f"error: {subject} changed" in graft("run", "flow.toml", "--only", "release").err
    assert graft("run", "flow.toml", "--only", "release", "--accept-changed").code == 0
    assert graft("rm", "first").code == 0
    assert f"error: {subject} changed" in graft("run", "flow.toml", "--only", "release").err
    write("flow.toml", CHAIN % "cat")
    write("app.src", "buggy")
    assert "warning" not in graft("run", "flow.toml", "--only", "release").err


EXCLUDED = """
    nodes.extract.run = "cat rows"
    nodes.clean = { run = "cat - rules", stdin = "${ extract.out }", effect = "pure" }
    nodes.total = { run = "cat", stdin = "${ clean.out }" }
    nodes.report = { run = 'test -e "$(echo ko | rev)"; cat', stdin = "${ total.out }" }
"""


@pytest.mark.parametrize("command", [["retry", "r"], ["upgrade", "r", "--to", "flow.toml"]])
def test_an_excluded_step_that_a_stale_one_starts_is_not_reported_as_kept(graft, write, command):
    write("flow.toml", EXCLUDED)
    write("rows", "a")
    write("rules", "a")
    assert graft("run", "flow.toml").code == 1
    assert graft("run", "flow.toml", "--only", "report", "--id", "r").code == 1
    for name in ("rows", "rules", "ok"):
        write(name, "b")
    result = graft(*command, "--stale", "rerun")
    assert json.loads(result.out) == {"report": "bb"}
    assert "is kept" not in result.err


@pytest.mark.parametrize(
    ("during", "after"),
    [('sh -c "$(cat edit)"', "true"), ("true", "ln -sf ../june data/rates"), ("true", "mv data old; mv next data")],
)
def test_from_notices_edits_that_timestamps_hide(graft, write, during, after):
    write("flow.toml", f"nodes.load.run = 'cat data/rates'\nnodes.b = {{ needs = ['load'], run = '{during}' }}")
    write("edit", "echo new > may")
    write("may", "old")
    write("june", "new")
    write("next/rates", "new")
    os.mkdir("data")
    os.symlink("../may", "data/rates")
    assert graft("run", "flow.toml").code == 0
    assert os.system(after) == 0
    assert "data/rates, which load reads," in graft("run", "flow.toml", "--from", "b").err


@pytest.mark.parametrize(
    "second", ["sed -i s/a/b/ tmp", "cat tmp; sed -i s/a/b/ tmp", "rm tmp", "echo b >> tmp", "mv tmp other"]
)
def test_the_runs_own_work_makes_nothing_stale(graft, write, second):
    nodes = f"nodes.a.run = 'echo a > tmp'\nnodes.b = {{ needs = ['a'], run = '{second}' }}"
    write("flow.toml", nodes + "\nnodes.c = { needs = ['b'], run = 'false' }")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert "warning" not in graft("retry", "r", "--plan").err
    event = "changed" if Path("tmp").exists() else "removed"
    assert f"tmp, which a writes, was then {event} by b" in graft("retry", "r", "--from", "b", "--plan").err


def test_the_reader_of_a_file_that_the_run_only_appended_to_is_stale(graft, write):
    nodes = "nodes.a.run = 'echo row >> rows'\nnodes.b = { needs = ['a'], run = 'cat rows' }"
    write("flow.toml", nodes + "\nnodes.c = { needs = ['b'], run = 'false' }")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert "warning" not in graft("retry", "r", "--plan").err
    write("rows", "edited")
    assert "stale steps: rows, which b reads, has changed" in graft("retry", "r", "--plan").err


def test_the_reader_of_an_overwritten_file_keeps_its_right_result(graft, write):
    nodes = "nodes.a.run = 'echo right > tmp'\nnodes.b = { needs = ['a'], run = 'cat tmp', effect = 'pure' }"
    write("flow.toml", nodes + "\nnodes.c = { needs = ['b'], run = 'test -e ok' }\noutputs.b = '${ b.out }'")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("tmp", "wrong")
    write("ok", "")
    result = graft("retry", "r", "--stale", "keep")
    assert json.loads(result.out) == {"b": "right"}
    assert "warning: tmp, which a writes, has changed" in result.err


@pytest.mark.parametrize("limit", ["MAX_HASHED_BYTES", "MAX_LISTED_FILES", None])
def test_a_new_file_in_a_directory_counts_whatever_its_size(graft, write, monkeypatch, limit):
    if limit:
        monkeypatch.setattr(footprint_recorder, limit, 1)
    write("flow.toml", "nodes.a.run = 'grep -r 1 data'\nnodes.b = { needs = ['a'], run = 'false' }")
    write("data/1", "1")
    write("data/2", "1")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert "warning" not in graft("retry", "r", "--plan").err
    write("data/3", "1")
    assert f"stale steps: {'data' if limit else 'data/3'}, which a reads, has" in graft("retry", "r", "--plan").err


def test_a_function_writes_the_new_files_that_it_returns(graft, write):
    source = """
        from pathlib import Path

        def make():
            Path("made.txt").write_text("good")
            return {"made": "made.txt", "found": Path("found.txt")}
    """
    write("returning.py", source)
    os.utime(write("found.txt", "old"), (1, 1))
    write("flow.toml", "nodes.a.python = 'returning:make'\nnodes.b = { needs = ['a'], run = 'false' }")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("found.txt", "new")
    assert "warning" not in graft("retry", "r", "--plan").err
    write("made.txt", "junk")
    assert "stale steps: made.txt, which a writes, has changed" in graft("retry", "r", "--plan").err


def test_the_cache_tracks_every_file_of_a_shell_array(graft, write):
    node = """{ run = 'FILES=(a.txt b.txt); cat "${FILES[@]}"', cache = "1d" }"""
    write("flow.toml", f"nodes.a = {node}\noutputs.a = '${{ a.out }}'")
    write("b.txt", "")
    for text in ("old", "new"):
        write("a.txt", text)
        assert json.loads(graft("run", "flow.toml").out) == {"a": text}


def test_only_refuses_a_changed_output_but_not_a_touched_input(graft, write):
    write("flow.toml", "nodes.a.run = 'cat source > made'\nnodes.b = { needs = ['a'], run = 'true' }")
    write("source", "1")
    assert graft("run", "flow.toml").code == 0
    os.utime("source", (2e9, 2e9))
    assert graft("run", "flow.toml", "--only", "b").code == 0
    write("made", "junk")
    assert "error: made, which a writes, changed" in graft("run", "flow.toml", "--only", "b").err


def test_no_secret_is_recorded_as_the_name_of_a_missing_file(graft, write, monkeypatch):
    node = """{ run = 'true "$KEY" "$INHERITED"; test ! -e local.conf', env = { KEY = "${ params.key }" } }"""
    write("flow.toml", f"params.key = {{ type = 'string', secret = true }}\nnodes.a = {node}\nnodes.b.run = 'false'")
    write("flow.toml", "fail_fast = false\n" + Path("flow.toml").read_text())
    monkeypatch.setenv("INHERITED", "hunter2-inherited")
    assert graft("run", "flow.toml", "--id", "r", "--key", "hunter2-param").code == 1
    assert not [file for file in Path(".graft").rglob("*") if file.is_file() and b"hunter2" in file.read_bytes()]
    write("local.conf", "")
    assert "local.conf, which a reads, has appeared" in graft("retry", "r", "--plan").err


SALES = """
    state.cents = { type = "int", reduce = "add", default = 0 }
    nodes.asia.run = '''echo '{"cents": 300}' > "$GRAFT_STATE"'''
    nodes.report = { needs = ["europe", "asia"], exec = ["echo", "${ state.cents }"] }
    nodes.last = { needs = ["report"], exec = ["echo", "${ state.cents }"] }
    outputs.last = "${ last.out }"

    [nodes.europe]
    for_each = ["de", "fr"]
    each_key = "${ item }"
    run = '''echo '{"cents": 350}' > "$GRAFT_STATE"'''
"""


def test_reused_steps_keep_their_state_updates(graft, write):
    write("flow.toml", SALES)
    selections = ([], ["--from", "asia"], ["--from", "report"], ["--only", "last"], ["--only", "last", "--id", "r"])
    for selection in selections:
        assert json.loads(graft("run", "flow.toml", *selection).out) == {"last": "1000"}
    assert json.loads(graft("retry", "r", "--from", "last").out) == {"last": "1000"}
    assert json.loads(graft("retry", "r", "--from", "asia").out) == {"last": "1000"}


def test_state_that_cannot_be_carried_over_is_refused(graft, write):
    write("flow.toml", SALES)
    assert graft("run", "flow.toml").code == 0
    by_item = graft("run", "flow.toml", "--from", "europe[de]")
    write("flow.toml", SALES.replace('type = "int", reduce = "add", default = 0', 'type = "string", default = ""'))
    for refused in (by_item, graft("run", "flow.toml", "--from", "report")):
        assert refused.code == 2
        assert "graft retry RUN --from STEP" in refused.err


MODES = """
    params.mode.type = "string"
    outputs.packed = "${ pack.out }"

    [nodes.build]
    run = '%s; echo run >> calls'
    env = { MODE = "${ params.mode }" }
    output = "file"
    output_path = "app.bin"
    cache = "1d"

    [nodes.pack]
    run = "cat app.bin"
    env = { RECORD = "${ json(build.out) }" }
"""


@pytest.mark.parametrize(("command", "calls"), [('echo "$MODE" > app.bin', 2), ('sed -i "s/.*/$MODE/" app.bin', 3)])
def test_a_cache_hit_restores_its_output_file_unless_the_step_edits_it(graft, write, command, calls):
    write("flow.toml", MODES % command)
    write("app.bin", "first\n")
    for mode in ("release", "debug", "release"):
        assert json.loads(graft("run", "flow.toml", "--mode", mode).out) == {"packed": mode}
    assert Path("calls").read_text().count("run") == calls


def test_a_cache_hit_never_overwrites_a_file_that_its_step_only_stores(graft, write):
    store = 'nodes.store = { run = "true", output = "file", output_path = "data", cache = "1d" }'
    write("flow.toml", store + '\nnodes.b = { run = "cat", stdin = "${ store.out }" }\noutputs.b = "${ b.out }"')
    for text in ("old", "new"):
        write("data", text)
        assert json.loads(graft("run", "flow.toml").out) == {"b": text}
        assert Path("data").read_text() == text


@pytest.mark.skipif(not os.access("/dev/shm", os.W_OK), reason="there is no /dev/shm")
def test_the_cache_tracks_files_in_shared_memory(graft, request):
    directory = Path(tempfile.mkdtemp(dir="/dev/shm"))
    request.addfinalizer(lambda: shutil.rmtree(directory))
    (directory / "flow.toml").write_text("nodes.a = { run = 'cat rates', cache = '1d' }\noutputs.a = '${ a.out }'")
    for text in ("old", "new"):
        (directory / "rates").write_text(text)
        assert json.loads(graft("run", str(directory / "flow.toml")).out) == {"a": text}


def test_a_file_that_appears_in_a_declared_output_directory_makes_its_step_stale(graft, write):
    build = "nodes.a = { run = 'echo 1 > site/index', output = 'files', output_path = 'site' }"
    write("flow.toml", build + """\nnodes.b = { needs = ['a'], run = 'eval "$(cat later)"; false' }""")
    write("later", "touch site/sitemap")
    write("site/CNAME", "")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert "warning" not in graft("retry", "r", "--plan").err
    write("site/draft", "")
    assert "site/draft, which a writes, has appeared" in graft("retry", "r", "--plan").err


def test_a_server_that_cannot_plan_a_rerun_never_keeps_a_stale_step(graft, write, monkeypatch):
    async def ignore_new_fields(state, query, checkpoint):
        return evolve(await joint_retry_effect(state, RetryQuery(query.run_id, query.path), checkpoint), generation=0)

    fix_after_failure(graft, write, CACHED)
    monkeypatch.setattr("graft.service.queries.inspection.inspector.joint_retry_effect", ignore_new_fields)
    assert "use `graft retry ci --from build`" in graft("retry", "ci").err
    assert "the server runs an older Graft" in graft("upgrade", "ci", "--to", "flow.toml").err
    assert json.loads(graft("retry", "ci", "--from", "build").out) == {"released": "fixed"}


@pytest.mark.parametrize(("end", "status"), [('run = "false"', "failed"), ('wait = "signal"', "cancelled")])
def test_no_stale_step_holds_up_an_undo(graft, write, end, status):
    book = 'nodes.book = { run = "sh tool.sh book", undo = { run = "sh tool.sh undo" } }'
    write("flow.toml", f'{book}\nnodes.pay = {{ needs = ["book"], {end} }}')
    write("tool.sh", '[ "$1" = book ]')
    assert graft("run", "flow.toml", "--id", "r").code == 3
    if status == "cancelled":
        graft("cancel", "r")
    write("tool.sh", "touch undone")
    assert "stale" not in graft("retry", "r").err
    assert Path("undone").exists()
    assert status in graft("runs").out
