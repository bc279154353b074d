"""Cached commands that behave as real tools do. `tests/field` has the tools themselves."""

import getpass
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from graft.platform import file_tracing
from graft.platform.mounts import tracks_mapped_writes
from graft.worker.cache.accesses import is_outside_data
from graft.worker.cache.project import Project
from graft.worker.files import step_periods

pytestmark = pytest.mark.skipif(bool(file_tracing.find_obstacle()), reason=file_tracing.find_obstacle())

PYTHON = f"{sys.executable} -S"


@pytest.fixture
def chain(graft, write):
    """Return a function that defines a chain of steps, whose files no parser can find unless they are `named`."""

    def define(*, uncached=(), named=(), options="cache = '1d'", **scripts):
        flow = ""
        needs = []
        for name, script in scripts.items():
            write(f"{name}.txt", script)
            command = json.dumps(script if name in named else f'eval "$(cat {name}.txt)"')
            flow += f"[nodes.{name}]\nrun = {command}\nneeds = {needs}\n{'' if name in uncached else options}\n"
            needs = [name]
        write("flow.toml", flow + "[outputs]\n" + "".join(f"{name} = '${{ {name}.out }}'\n" for name in scripts))
        return run

    def run(*options, code=0):
        """Return the steps that were hits."""
        result = graft("run", "flow.toml", *options)
        assert result.code == code, result.err
        run.messages = " ".join(result.err.split())
        run.warnings = re.findall(r"(?m)^  warning: (.*)", result.err)
        run.outputs = json.loads(result.out or "{}")
        return set(re.findall(r"taken from [^/]+/(\w+),", result.err))

    return define


# Gaps


def test_an_incomplete_trace_depends_on_the_whole_project(chain, write):
    run = chain(a=f"{PYTHON} -c 'import ctypes; ctypes.CDLL(None).syscall(425, 0, 0)'; mkdir -p out; date +%N > out/x")
    run()
    assert (run(), run.warnings) == ({"a"}, [])
    write("unrelated", "")
    assert [run(), run()] == [set(), {"a"}]


def test_the_inputs_of_a_command_that_was_started_again_count(chain, write):
    run = chain(a=f"cat data; {PYTHON} -c 'import ctypes; ctypes.CDLL(None).ptrace(0, 0, 0, 0)'")
    for text in "123":
        write("data", text)
        run()
        assert run.outputs == {"a": text}


@pytest.mark.parametrize("experiment", ["true", "false"])
def test_a_step_runs_again_if_a_server_has_since_seen_another_version(chain, experiment):
    connect = f"""{PYTHON} -c 'import socket; socket.socket(socket.AF_UNIX).connect("db")'"""
    with socket.socket(socket.AF_UNIX) as server:
        server.bind("db")
        server.listen()
        run = chain(load=connect)
        run()
        assert run() == {"load"}
        chain(load=f"{connect}; {experiment}")(code=int(experiment == "false"))
        assert chain(load=connect)() == set()
        assert run() == {"load"}


@pytest.fixture
def untraced(monkeypatch):
    monkeypatch.setenv("GRAFT_OBSERVE", "off")


def test_a_file_that_only_later_steps_write_costs_no_hit_but_its_edit_does(chain, write, untraced):
    run = chain(build="echo 1 > app", report="date +%N > report; touch report-$RANDOM$RANDOM.csv", uncached=["report"])
    assert [run(), run(), run(), run()] == [set(), set(), {"build"}, {"build"}]
    write("report", "by hand")
    assert run() == set()


@pytest.mark.parametrize("editor", ["build", "slow"])
@pytest.mark.parametrize("file", ["data.csv", "main.c"])
def test_an_edit_in_the_middle_of_a_run_is_not_taken_for_the_flows_work(chain, write, untraced, editor, file):
    write(file, "")
    scripts = {"build": f"wc -l < {file}", "slow": "true"}
    scripts[editor] += f"; echo >> {file}"  # as if the user had saved it meanwhile
    run = chain(**scripts, uncached=["slow"])
    for count in range(5 if file == "main.c" else 3):
        assert (run(), run.outputs["build"]) == (set(), str(count))


def test_an_untraced_step_runs_again_if_a_later_one_changes_its_output(chain, untraced):
    run = chain(head="echo head > table", rows="echo row >> table", uncached=["rows"])
    for _ in range(5):
        run()
        assert Path("table").read_text() == "head\nrow\n"


def test_untraced_steps_that_share_a_log_hit_by_their_third_run(chain, untraced):
    run = chain(seed="date +%N >> log", models="date +%N >> log")
    assert [run(), run(), run(), run()][2:] == [{"seed", "models"}] * 2


def test_untraced_steps_that_name_their_build_directory_hit_by_their_third_run(chain, untraced):
    steps = {"configure": "mkdir -p build; ls -d build; echo 1 > build/rules", "test": "sh test.txt build"}
    run = chain(**steps, named=list(steps))
    Path("test.txt").write_text('date +%N > "$1/log"')
    assert [run(), run(), run()][-1] == {"configure", "test"}


def test_an_untraced_step_that_has_emptied_a_directory_runs_again(chain, write, untraced):
    run = chain(a="find inbox -type f -print -delete", named="a")
    for _ in range(3):
        write("inbox/mail", "")
        run()
        assert (run(), run.outputs) == (set(), {"a": ""})


def test_an_untraced_step_depends_on_the_repository_and_on_installed_packages(chain, untraced):
    os.system("git init -q")
    install(Path(".venv"), "solver", 1)
    run = chain(a="true")
    commit = "git -c user.name=a -c user.email=a@example.com commit -qm first"
    run()
    for change in ("git add a.txt", commit, "git tag v1", "cd .venv/lib/*/site-packages; mkdir new-1.dist-info"):
        assert run() == {"a"}
        subprocess.run(change, shell=True, check=True)
        assert run() == set(), change


def test_an_untraced_step_depends_on_a_path_dependency(chain, write, untraced, tmp_path_factory):
    module = tmp_path_factory.mktemp("money")
    write("go.mod", f"replace money => ../{module.name}")
    run = chain(a="true")
    assert [run(), run()] == [set(), {"a"}]
    (module / "money.go").touch()
    assert run() == set()


def test_the_items_of_an_untraced_map_share_their_searches_of_the_project(graft, write, untraced, monkeypatch):
    searches = []
    scan = Project._scan
    monkeypatch.setattr(Project, "_scan", lambda self: searches.append(1) or scan(self))
    write("work", "echo $1 > out-$1")
    write("flow.toml", "nodes.a = { for_each = '${ range(8) }', exec = ['sh', 'work', '${ item }'], cache = '1d' }")
    for _ in range(3):
        searches.clear()
        result = graft("run", "flow.toml")
    assert (graft("events", "last").out.count("taken from"), len(searches)) == (8, 1), result.err
    os.unlink("out-3")
    graft("run", "flow.toml")
    assert Path("out-3").exists()


def test_an_untraced_step_in_a_huge_project_is_cached_only_if_it_lists_its_inputs(chain, untraced, monkeypatch):
    monkeypatch.setattr("graft.worker.cache.project.MAX_PROJECT_FILES", 1)
    run = chain(a="true")
    assert [run(), run()] == [set(), set()]
    assert "list its inputs in its key" in run.messages
    chain(a="true", options="cache = { ttl = '1d', key = ['code', 'file:a.txt'] }")()
    assert run() == {"a"}


# Databases


def test_a_database_that_the_step_itself_has_since_changed_is_a_miss(chain, write):
    write("db", "0")
    run = chain(load="cat version 1<> $(echo bd | rev)", report="cat db; printf %s $(cat db) 1<> db", named=["load"])
    for version in "1121":
        write("version", version)
        run()
        assert Path("db").read_text() == version


# Software


def test_the_program_that_path_selects_counts_by_its_content(chain, monkeypatch, tmp_path_factory):
    run = chain(a="tool")
    for version, hits in [("1", set()), ("1", {"a"}), ("2", set())]:
        tool = tmp_path_factory.mktemp("bin") / "tool"
        tool.write_text(f"#!/bin/sh\necho {version}")
        tool.chmod(0o755)
        monkeypatch.setenv("PATH", str(tool.parent), prepend=":")
        assert (run(), run.outputs) == (hits, {"a": version})


def install(environment, name, version):
    if not (environment / "pyvenv.cfg").exists():
        venv.create(environment, symlinks=True)
    (site,) = environment.glob("lib/*/site-packages")
    (site / f"{name}-{version}.dist-info").mkdir()
    (site / f"{name}-{version}.dist-info/METADATA").write_text(f"Name: {name}")
    (site / f"{name}.py").write_text(f"print({version})")


def test_environments_with_equal_versions_share_entries(chain, monkeypatch, tmp_path_factory):
    run = chain(a="python -m solver")
    for version, hits in [("1", set()), ("1", {"a"}), ("2", set())]:
        install(environment := tmp_path_factory.mktemp("environment"), "solver", version)
        monkeypatch.setenv("PATH", str(environment / "bin"), prepend=":")
        assert (run(), run.outputs) == (hits, {"a": version})


def test_another_commit_of_an_installed_package_counts(chain, monkeypatch, tmp_path_factory):
    install(environment := tmp_path_factory.mktemp("environment"), "solver", 1)
    monkeypatch.setenv("PATH", str(environment / "bin"), prepend=":")
    (metadata,) = environment.glob("lib/*/site-packages/*.dist-info")
    run = chain(a="python -m solver")
    for commit, hits in [("a", set()), ("a", {"a"}), ("b", set())]:
        origin = {"url": "https://example.com/solver.git", "vcs_info": {"vcs": "git", "commit_id": commit}}
        (metadata / "direct_url.json").write_text(json.dumps(origin))
        assert run() == hits


@pytest.mark.parametrize(
    ("source", "hits"),
    [
        ("import solver", {"a"}),
        ("try:\n    import other\nexcept ImportError: pass", set()),
        ("import importlib.metadata as m\nprint([found.name for found in m.distributions()])", set()),
    ],
)
def test_a_new_package_in_the_project_counts_only_if_it_was_sought(chain, write, source, hits):
    install(Path(".venv"), "solver", 1)
    write("main.py", source)
    run = chain(a=".venv/bin/python main.py")
    run()
    install(Path(".venv"), "other", 1)
    assert run() == hits


# Places


def test_the_repository_of_a_worktree_counts(chain, tmp_path, tmp_path_factory):
    commit = "git -c user.name=a -c user.email=a@example.com commit -q --allow-empty -m"
    script = f"git init -q && {commit} first && git worktree add -q --detach {tmp_path}"
    subprocess.run(script, shell=True, cwd=tmp_path_factory.mktemp("main"), check=True)
    run = chain(a="git log -1 --format=%s")
    run()
    assert run() == {"a"}
    subprocess.run(f"{commit} second", shell=True, check=True)
    assert (run(), run.outputs) == (set(), {"a": "second"})


def test_a_removable_disk_counts():
    assert is_outside_data("/run/media/user/disk/data.csv", ("/project/",))
    assert not is_outside_data("/run/secrets/token", ("/project/",))


@pytest.mark.slow
def test_suites_with_temporary_directories_hit_on_their_second_run(chain, write, monkeypatch, tmp_path_factory):
    temporary = tmp_path_factory.mktemp("temporary")
    monkeypatch.setenv("TMPDIR", str(temporary))
    # A directory is not temporary if a variable has its name, and TMPDIR may itself be below a `pytest-1`.
    (temporary / f"pytest-of-{getpass.getuser()}/pytest-7000000").mkdir(parents=True)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    for name in "ab":
        write(f"{name}/test_{name}.py", "def test(tmp_path): (tmp_path / 'x').write_text('')")
    run = chain(**{name: f"{sys.executable} -m pytest -q {name}" for name in "ab"})
    run()
    assert run() == {"a", "b"}, run.messages


@pytest.mark.parametrize("directory", [".mypy_cache", ".ruff_cache"])
def test_a_database_in_the_cache_of_a_tool_costs_no_warning(chain, write, directory):
    write(f"{directory}/3.11/cache.db", "")
    run = chain(check=f"echo entry 1<> {directory}/3.11/cache.db")
    assert (run(), run.warnings) == (set(), [])
    write(f"{directory}/3.11/cache.db", "from an editor")
    assert (run(), run.warnings) == ({"check"}, [])


def test_the_counters_of_another_jvm_cost_no_miss(chain, tmp_path_factory):
    counters = tmp_path_factory.mktemp("temporary") / "hsperfdata_user/123"
    counters.parent.mkdir()
    counters.write_text("1")
    run = chain(java=f"cat {counters.parent}/*")
    run()
    counters.write_text("22")
    counters.with_name("456").touch()
    assert run() == {"java"}


def test_the_state_of_ninja_does_not_put_the_build_directory_in_the_key(chain, write):
    write("build/.ninja_log", "")
    write("main.c", "1")
    write("ninja", '#!/bin/sh\ncat "$1/.ninja_log"; echo >> "$1/.ninja_log"; cat main.c > "$1/app"')
    Path("ninja").chmod(0o755)
    run = chain(build="./ninja build", named=["build"])
    run()
    write("build/test.log", "passed")
    assert run() == {"build"}
    write("main.c", "2")
    assert run() == set()


def test_a_named_directory_counts_only_as_far_as_it_is_used(chain, write):
    write("docs/index", "old")
    write("tool", 'mkdir -p "$2"; date +%N | cat - "$1/index" > "$2/index"')
    run = chain(a="sh tool docs docs/_build", named="a")
    run()
    write("docs/unused", "")
    assert run() == {"a"}
    write("docs/index", "new")
    assert [run(), run()] == [set(), {"a"}]


def test_a_named_directory_counts_where_the_trace_does_not(chain, monkeypatch, tmp_path_factory):
    monkeypatch.setenv("HOME", str(home := tmp_path_factory.mktemp("home")))
    (home / ".rates").mkdir()
    run = chain(a="ls ~/.rates", named="a")
    run()
    (home / ".rates/new").touch()
    assert (run(), run.outputs) == (set(), {"a": "new"})


@pytest.mark.parametrize("command", ["sed -i s/^/x/ inbox/*", "find inbox -type f -exec mv {} done ';'"])
def test_a_command_that_consumes_named_files_is_not_cached_and_gets_no_hint(chain, write, command):
    write("inbox/a", "1")
    run = chain(a=command, named="a")
    run()
    assert "not cached: inbox/a changed" in run.messages
    assert "declare" not in run.messages


# By-products

EXTRACT = "mkdir -p work/empty; cp source work/raw; echo row >> work/rows"


def test_steps_that_share_a_status_file_hit(chain):
    run = chain(seed="echo 1 > product; date +%N > status", models="echo models > status")
    run()
    assert (run(), run.warnings) == (set(), [])
    for _ in range(2):
        assert (run(), run.warnings) == ({"seed", "models"}, [])
        assert Path("status").read_text() == "models\n"
    for name in ("product", "status"):
        os.unlink(name)
        assert "seed" not in run()


def test_a_step_that_runs_finds_the_files_of_an_earlier_hit(chain, write):
    write("source", "old")
    run = chain(extract=EXTRACT, report="cat work/raw", clean="rm -r work", uncached=["clean"])
    run()
    run()
    assert run() == {"extract", "report"}
    write("report.txt", "cat work/raw work/rows; ls work/empty")
    assert (run(), run.outputs["report"]) == ({"extract"}, "oldrow")
    write("source", "new")
    assert (run(), run.outputs["report"]) == (set(), "newrow")
    assert (run(), run.warnings) == ({"extract", "report"}, [])
    shutil.rmtree(".graft/cache/by-products")
    assert "extract" not in run()


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_no_copy_outlives_the_cache_or_escapes_encryption(graft, chain, write, monkeypatch, is_encrypted):
    if is_encrypted:
        write("master.key", os.urandom(32).hex())
        os.chmod("master.key", 0o600)
        monkeypatch.setenv("GRAFT_ENCRYPTION__KEY_FILE", os.path.abspath("master.key"))
    run = chain(decrypt="echo secret > clear", use="rm clear", uncached=["use"])
    run()
    run()
    assert len(list(Path().glob(".graft/cache/by-products/*"))) == (not is_encrypted)
    assert graft("cache", "rm", "flow/decrypt").code == 0
    assert not list(Path().glob(".graft/cache/by-products/*"))


def test_restored_by_products_have_their_times_and_modes(chain):
    extract = "mkdir -m 700 work; touch -d @1000 work/old; echo > work/z; sleep 0.05; echo > work/a"
    report = "stat -c %a work; stat -c %Y work/old; ls -t work"
    run = chain(extract=extract, report=report, clean="rm -r work", uncached=["report", "clean"])
    run()
    run()
    assert (run(), run.outputs["report"].split()) == ({"extract"}, ["700", "1000", "a", "z", "old"])


def test_a_line_that_a_cached_step_appends_is_neither_lost_nor_repeated(chain):
    run = chain(head="echo head > table", rows="echo row >> table")
    for _ in range(4):
        hits = run()
        assert Path("table").read_text() == "head\nrow\n"
    assert hits == {"head", "rows"}


@pytest.mark.parametrize("uncached", [["head"], []])
def test_an_appended_line_survives_a_reset_by_an_uncached_step_or_a_partial_run(chain, uncached):
    run = chain(head="echo head > table", rows="echo row >> table", uncached=uncached)
    for _ in range(4):
        run("--up-to", "head")
        hits = run()
        assert (Path("table").read_text(), run.warnings) == ("head\nrow\n", [])
    assert "rows" in hits


def test_a_log_that_the_user_rotates_costs_no_miss(chain, write):
    run = chain(a="echo row >> log")
    write("log", "")
    run()
    write("log", "")
    assert run() == {"a"}


def test_a_file_that_a_step_only_initializes_is_not_reset(chain):
    run = chain(
        init="test -d db || { mkdir db; : > db/rows; }", load="echo >> db/rows; wc -l < db/rows", uncached=["load"]
    )
    for count in "1234":
        run()
        assert run.outputs["load"] == count


def test_a_removed_link_gets_no_hint_since_no_result_can_hold_it(chain):
    run = chain(extract="ln -s extract.txt link", clean="rm link", uncached=["clean"])
    run()
    assert run() == set()
    assert "declare" not in run.messages


@pytest.mark.parametrize("clean", ["rm raw", "echo 2 > raw"])
def test_a_miss_that_would_recur_names_the_declaration_that_ends_it(chain, clean):
    steps = {"extract": "echo 1 > raw", "clean": clean, "named": ["extract"], "uncached": ["clean"]}
    run = chain(**steps)
    run()
    assert run() == set()
    assert 'had changed or removed raw; for a hit, declare it with `output = "file"`' in run.messages
    assert "unless it is secret: Graft then stores a copy" in " ".join(run.messages.split())
    chain(**steps, options="cache = '1d'\noutput = 'file'\noutput_path = 'raw'")()
    assert run() == {"extract"}


def test_a_hit_does_not_deprive_a_later_step_of_a_scratch_file(chain):
    run = chain(a="echo 1 > $GRAFT_SCRATCH/x", b="cat $GRAFT_SCRATCH/x", uncached="b")
    run()
    assert (run(), run.outputs["b"]) == (set(), "1")


@pytest.mark.parametrize(("limit", "fate"), [(100, "a copy is in .graft/cache/edits/"), (1, "could not be copied")])
def test_an_edited_output_is_copied_before_a_hit_restores_it(chain, write, monkeypatch, limit, fate):
    run = chain(a="echo 1 > draft", named="a", options="cache = '1d'\noutput = 'file'\noutput_path = 'draft'")
    run()
    monkeypatch.setattr("graft.worker.cache.local_store.MAX_COPY_BYTES", limit)
    write("draft", "by hand")
    assert run() == {"a"}
    assert fate in run.messages
    assert [copy.read_text() for copy in Path().glob(".graft/cache/edits/*")] == ["by hand"] * (limit > 1)


# Large files


def test_the_items_of_a_map_read_a_new_file_once_and_a_second_run_does_not(graft, write, tmp_path):
    if not tracks_mapped_writes(tmp_path):
        pytest.skip("the temporary directory is not on a disk whose digests last")
    size = 64 << 20
    flow = "[nodes.align]\nfor_each = '${ range(24) }'\nrun = 'head -c 10 reference.bin | cksum'\n"
    write("flow.toml", flow)
    Path("reference.bin").write_bytes(bytes(size))

    def count_reads(*options):
        before = int(Path("/proc/self/io").read_text().split()[1])
        assert graft("run", "flow.toml", *options).code == 0
        return (int(Path("/proc/self/io").read_text().split()[1]) - before) // size

    assert [count_reads(), count_reads()] == [1, 0]
    write("flow.toml", flow + "cache = '1d'")
    assert [count_reads(), count_reads("--no-cache")] == [0, 1]


def test_untraced_nodes_read_the_periods_of_earlier_runs_together(graft, write, monkeypatch):
    monkeypatch.setenv("GRAFT_OBSERVE", "off")
    write("flow.toml", "".join(f"nodes.n{n} = {{ run = 'echo {n} > {n}', cache = '1d' }}\n" for n in range(8)))
    assert graft("run", "flow.toml").code == 0
    reads = []
    read = step_periods._read_periods
    monkeypatch.setattr(step_periods, "_read_periods", lambda *arguments: reads.append(1) or read(*arguments))
    assert graft("run", "flow.toml").code == 0
    assert 0 < len(reads) <= 2
