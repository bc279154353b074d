# ruff: noqa: F811 - an imported fixture
"""A hit depends on the values that its output contains, and on an earlier step only as far as effects can be unseen."""

import functools
import http.server
import json
import os
import re
import shutil
import sys
import threading
from pathlib import Path

import pytest

from graft.platform import file_tracing
from graft.worker.cache.shell_patterns import find_patterns
from graft.worker.files.content_search import ContentSearch
from tests.support.matrices import release_except
from tests.support.postgresql import postgresql  # noqa: F401

traced = pytest.mark.skipif(bool(file_tracing.find_obstacle()), reason=file_tracing.find_obstacle())


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    """Work in a directory whose neighbours are outside the project."""
    for name in ("project", "home/.state"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))


@pytest.fixture
def run(graft, tmp_path):
    """Return a function that runs the flow, and returns the steps that were not taken from the cache."""

    def run(*, code=0):
        result = graft("run", "flow.toml", "--data", str(tmp_path / "data"))
        assert result.code == code, result.err
        run.out = result.out
        run.messages = " ".join(result.err.split())
        ends = re.findall(r"^ *[\d.]+s  (\S+) +(?:succeeded|failed)\b(.*)", result.err, re.MULTILINE)
        return {step for step, detail in ends if "taken from" not in detail}

    return run


def chain(*commands, head=""):
    """Write a flow in which each of the steps a, b and c needs the previous one. A command may be a table's content."""
    lines = [head]
    for index, command in enumerate(commands):
        fields = command if re.match(r"(run|python) = ", command) else f"run = {json.dumps(command)}, cache = '1d'"
        needs = f"needs = ['{'abc'[index - 1]}'], " if index else ""
        lines.append(f"nodes.{'abc'[index]} = {{ {needs}{fields} }}")
    Path("flow.toml").write_text("\n".join(lines))


def edit(name, text):
    Path(name).write_text(text)


# The project's location

KEEPS = """
import os, tempfile
def keep(ctx):
    with tempfile.NamedTemporaryFile("w") as file:
        print(os.getcwd(), file=file, flush=True)
        return ctx.keep(file.name)
"""
READ = "outputs.a = '${ a.out }'"
STORED = "output = 'file', output_path = 'app'"


@pytest.mark.parametrize(
    ("step", "head", "is_hit"),
    [
        (f"run = 'pwd > app', {STORED}, cache = '1d'", "", False),
        (f"run = 'pwd > app', {STORED}, cache = {{ ttl = '1d', key = ['inputs'] }}", "", False),
        ("python = 'keeps_location:keep', cache = '1d'", "", False),
        ("pwd > app", "", False),
        ("pwd", READ, False),
        ("pwd", "", True),
        (f"run = 'echo 1 > $PWD/app', {STORED}, cache = '1d'", READ, True),
    ],
)
def test_output_with_the_projects_path_hits_only_there(run, monkeypatch, step, head, is_hit):
    edit("keeps_location.py", KEEPS)
    chain(step, head=f"name = 'ci'\n{head}")
    assert [run(), run()] == [{"a"}, set()]
    shutil.copytree(".", "../copy")
    monkeypatch.chdir("../copy")
    assert run() == (set() if is_hit else {"a"})
    assert is_hit or "contains the path of another directory" in run.messages


def test_a_result_with_the_projects_path_counts_once_the_flow_reads_it(run, monkeypatch):
    chain("pwd", head="name = 'ci'")
    run()
    shutil.copytree(".", "../copy")
    monkeypatch.chdir("../copy")
    assert run() == set()
    chain("pwd", head=f"name = 'ci'\n{READ}")
    run()
    assert json.loads(run.out) == {"a": os.getcwd()}


# Temporary files

TEMPORARY = """
import tempfile
def use():
    with tempfile.{function}(dir={directory!r}) as file:
        return file.write(b"temporary")
"""


@pytest.mark.parametrize("directory", ["../shared", "work", "."])
@pytest.mark.parametrize("function", ["NamedTemporaryFile", "TemporaryFile"])
@pytest.mark.parametrize(
    "step",
    [
        "python = 'temporary:use', cache = '1d'",
        pytest.param(f"{sys.executable} -IS -c 'exec(open(\"temporary.py\").read()); use()'", marks=traced),
    ],
    ids=["function", "command"],
)
def test_a_temporary_file_does_not_depend_on_its_neighbours(run, step, function, directory):
    os.makedirs(directory := os.path.abspath(directory), exist_ok=True)
    edit("temporary.py", TEMPORARY.format(function=function, directory=directory))
    chain(step)
    assert run() == {"a"}
    edit(f"{directory}/neighbour", "new")
    assert run() == set(), run.messages
    assert "warning" not in run.messages


# Credentials

RENDERS = """
import os
def render():
    with open("app.conf", "w") as file:
        file.write(os.environ["DB_PASSWORD"])
"""


@pytest.mark.parametrize(
    "step",
    [
        'echo "$DB_PASSWORD" > app.conf',
        'echo "$DB_PASSWORD"',
        "printenv DB_PASSWORD",
        "python = 'renders:render', cache = '1d'",
        pytest.param('echo "$DB_PASSWORD" >> app.conf', marks=traced),
        pytest.param('echo "$DB_PASSWORD" > ~/.netrc', marks=traced),
        """run = 'echo "$DB_PASSWORD" > "$(echo app).conf"', cache = { ttl = '1d', observe = false }""",
    ],
)
def test_a_credential_counts_if_the_output_contains_it(run, monkeypatch, step):
    edit("renders.py", RENDERS)
    chain(step)
    monkeypatch.setenv("DB_PASSWORD", 'old"4711')
    run()
    assert not run() or not run()  # A gap costs a second miss.
    monkeypatch.setenv("DB_PASSWORD", "new-0815")
    assert run() == {"a"}
    assert "$DB_PASSWORD had changed" in run.messages


def test_a_credential_that_only_logs_in_counts_only_if_it_was_missing(run, monkeypatch):
    chain('if test "${API_TOKEN-}"; then echo all; else echo public; fi > rates')
    monkeypatch.delenv("API_TOKEN", raising=False)
    run()
    monkeypatch.setenv("API_TOKEN", "first-4711")
    assert run() == {"a"}
    monkeypatch.setenv("API_TOKEN", "second-0815")
    assert run() == set()


def test_a_value_is_found_across_chunks():
    search = ContentSearch(["secret", "other", ""])
    assert b"".join(search.watch([b"a se", b"c", b"ret"])) == b"a secret"
    assert search.found == {"secret"}


# Needs


@traced
def test_an_identical_output_stops_the_rebuild(run):
    chain("head -1 source > built 2> /dev/null", "cp built copied", "cat copied")
    edit("source", "1\nfirst")
    run()
    edit("source", "1\nsecond")
    assert run() == {"a"}
    edit("source", "2\nsecond")
    assert run() == {"a", "b", "c"}


@traced
def test_a_download_before_two_maps_does_not_tie_their_items(run):
    items = "for_each = ['x', 'y'], each_key = '${ item }', env.N = '${ item }', cache = '1d'"
    chain("echo 1 > ~/.state/tool", f"run = 'cat $N > $N.1', {items}", f"run = 'cat $N.1', {items}")
    edit("x", "1")
    edit("y", "1")
    run()
    edit("y", "2")
    assert {step for step in run() if "[" in step} == {"b[y]", "c[y]"}


HIDDEN_READ = 'cat "$(echo ~/.sta)te/x"'
UNSEEN = {
    "an ignored directory": ("cat source > ~/.state/x", "true", HIDDEN_READ),
    "an uncached step": ("cat source > x", "run = 'cp x ~/.state/x'", HIDDEN_READ),
    "a mode": ("echo > x; chmod 60$(cat source) x", "true", "tar cf - x | tar tvf - | grep -c -- -rw-----w- || true"),
}


@traced
@pytest.mark.parametrize("channel", UNSEEN)
def test_a_step_follows_an_effect_that_its_files_do_not_show(run, channel):
    chain(*UNSEEN[channel], head="outputs.c = '${ c.out }'")
    edit("source", "4")
    run()
    before = run.out
    edit("source", "2")
    assert "c" in run()
    assert run.out != before


CONSUMERS = {
    "removes": ("mkdir -p in; grep -q 1 source && echo > in/x || true", "find in -type f -print -delete"),
    "rewrites": ("mkdir -p in; cat source > in/x", "find in -type f -exec sh increment.sh {} +"),
}


@traced
@pytest.mark.parametrize("use", CONSUMERS)
def test_a_step_that_consumes_a_file_follows_the_step_that_makes_it(run, use):
    """After the edit, the first step leaves the file as the second has left it, but not as it had found it."""
    edit("increment.sh", 'n=$(cat "$1"); echo $((n + 1)) | tee "$1"')
    chain(*CONSUMERS[use], head="outputs.b = '${ b.out }'")
    edit("source", "1\n")
    run()
    edit("source", "2\n")
    run()
    assert json.loads(run.out) == {"b": {"removes": "", "rewrites": "3"}[use]}


INSTALLS = """
from pathlib import Path
def install():
    Path("~/.state/x").expanduser().write_text(Path("source").read_text())
"""


@pytest.mark.parametrize(
    ("step", "steps"),
    [
        pytest.param('cat source > "$(echo ~/.sta)te/x"', {"a"}, marks=traced),
        pytest.param('mkdir -p ~/.cache; cat source > "$(echo ~/.cac)he/x"', set(), marks=traced),
        ("python = 'installs:install', cache = { ttl = '1d', key = ['inputs', 'code', 'file:source'] }", {"a"}),
    ],
)
def test_a_revert_repeats_an_installation_in_an_ignored_directory(run, step, steps):
    edit("installs.py", INSTALLS)
    chain(step)
    for version in "12":
        edit("source", version)
        run()
    edit("source", "1")
    assert [run(), run()] == [steps, set()]


@traced
def test_a_newer_stamp_file_reruns_the_step_that_compares_it(run):
    chain("cat source > rows; : > stamp", """test copy -nt stamp || cat "$(echo ro)ws" > copy""")
    edit("source", "1")
    edit("copy", "1")
    os.utime("copy", (2e9, 2e9))  # It is up to date, so the trace does not show what it is made from.
    run()
    os.utime("stamp")
    assert run() == set()
    edit("source", "2")
    assert run() == {"a", "b"}
    assert "b ran because `stamp` changed" in run.messages


SCHEMA = """
import os, psycopg

def migrate():
    with psycopg.connect(os.environ["DATABASE"]) as connection, open("schema.sql") as file:
        connection.execute("DROP TABLE IF EXISTS exact_hits; " + file.read())

def check():
    with psycopg.connect(os.environ["DATABASE"]) as connection:
        connection.execute("SELECT price FROM exact_hits")
"""


@pytest.mark.slow
def test_a_test_fails_after_a_migration_has_broken_the_schema(run, postgresql, monkeypatch):
    """No observer sees the connections of libpq."""
    monkeypatch.setenv("DATABASE", f"host={postgresql} port=5432 user=graft dbname=postgres")
    edit("schema_steps.py", SCHEMA)
    chain("python = 'schema_steps:migrate', cache = '1d'", "true", "python = 'schema_steps:check', cache = '1d'")
    edit("schema.sql", "CREATE TABLE exact_hits (price int)")
    assert [run(), run()] == [{"a", "b", "c"}, set()]
    edit("schema.sql", "CREATE TABLE exact_hits (cost int)")
    assert "c" in run(code=1)


@pytest.mark.parametrize("changed", ["file", "command", "param"])
@pytest.mark.parametrize(
    "fields",
    ["env.DAY = '${ params.day }'", "for_each = ['${ params.day }'], env.DAY = '${ item }'"],
    ids=["step", "map"],
)
def test_a_step_with_unseen_inputs_depends_on_what_an_uncached_step_was_given(run, fields, changed):
    def define(version="1", day="1", other="1"):
        load = f"run = 'echo {version} $DAY $(cat page) > ../home/.state/page', {fields}"
        params = "\n".join(f"params.{name}.default = '{value}'" for name, value in {"day": day, "other": other}.items())
        chain(load, "python = 'pages:show', cache = '1d'", head=f"{params}\noutputs.page = '${{ b.out }}'")

    edit("pages.py", "from pathlib import Path\ndef show(): return (Path.home() / '.state/page').read_text()")
    edit("page", "1")
    define()
    assert ["b" in run(), "b" in run()] == [True, False]
    define(other="2")
    assert "b" not in run()
    edit("page", "2" if changed == "file" else "1")
    define(version="2" if changed == "command" else "1", day="2" if changed == "param" else "1")
    assert "b" in run()
    assert "2" in json.loads(run.out)["page"]
    assert "b ran because `a` changed" in run.messages


def test_a_directory_that_an_uncached_step_prepares_costs_no_hit(run):
    edit("work.py", "def square(): return 4")
    chain("run = 'mkdir -p out; du -s out'", "python = 'work:square', cache = '1d'", "run = 'date +%N > out/report'")
    assert [run(), run(), run()] == [{"a", "b", "c"}, {"a", "c"}, {"a", "c"}]


@traced
def test_a_contained_command_does_not_depend_on_what_an_uncached_step_was_given(run):
    chain("run = 'head -1 page > title'", "cat title > index")
    edit("page", "Shop\n1")
    assert run() == {"a", "b"}
    edit("page", "Shop\n2")
    assert run() == {"a"}


@traced
def test_a_smoke_test_fails_after_an_earlier_build_has_broken_the_site(run):
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=os.getcwd())
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            request = rf'exec 3<> /dev/tcp/127.0.0.1/{server.server_port}; printf "GET / HTTP/1.0\r\n\r\n" >&3'
            key = "{ ttl = '1d', key = ['inputs', 'code', 'file:flow.toml'] }"
            smoke = f"run = '{request}; grep Shop <&3', cache = {key}"
            chain("cat page > index.html", "echo 1 > style.css", smoke)
            edit("page", "Shop")
            assert [run(), run()] == [{"a", "b", "c"}, set()]
            edit("page", "Error")
            assert run(code=1) == {"a", "c"}
        finally:
            server.shutdown()


# Patterns


@traced
def test_a_pattern_depends_on_its_matches(run):
    chain('for file in *.dat; do cat "$file"; done > all.txt')
    edit("a.dat", "1")
    run()
    edit("run.log", "")
    assert run() == set()
    edit("b.dat", "2")
    assert run() == {"a"}
    os.unlink("a.dat")
    assert run() == {"a"}
    assert Path("all.txt").read_text() == "2"


LISTS_TOO = ["ls", "./plain", "sh -c 'echo *.log'", "echo $(cat pattern)", 'eval "echo $(cat pattern)"', ". ./plain"]


@traced
@pytest.mark.parametrize("other", release_except(LISTS_TOO, in_ci=[0, 1]))
def test_a_listing_counts_in_full_if_more_than_a_pattern_may_have_used_it(run, other):
    chain(f"cat *.dat; {other}")
    edit("a.dat", "1")
    edit("pattern", "*.log")
    edit("plain", 'echo "$(eval echo "$(cat pattern)")"')
    os.chmod("plain", 0o755)
    run()
    edit("run.log", "")
    assert run() == {"a"}


@pytest.mark.parametrize(
    ("script", "patterns"),
    [
        ('cat "$DIR"/part-?.csv data*/[ab].txt > out', {"part-*.csv", "data*", "*.txt"}),
        ("test -f x && cp *.txt .", {"*.txt"}),
        ('cat a*"$X"b', {"a**", "*b"}),
        ("cat *", set()),
        ('cat "$X"*.txt', set()),
        ("cat *.a $X", set()),
        ('cat *.a "$(cat *.b)"', set()),
        ("cat {a,b}*.txt", set()),
        ("cat *.a # don't\ncat *.b # won't", set()),
        ("shopt -s nocaseglob; cat *.a", set()),
        ("cat *.a; . ./more", set()),
    ],
)
def test_only_a_plain_script_has_known_patterns(script, patterns):
    assert find_patterns(script, [], []) == patterns


# Templates in `output_path`


def test_each_item_returns_the_files_that_its_template_matches(run):
    build = """run = 'mkdir -p "dist/$N"; echo 1 > "dist/$N/index.js"', env.N = '${ item }', cache = '1d'"""
    files = "output = 'files', output_path = 'dist/${ item }/*.js'"
    chain(f"{build}, {files}, for_each = ['core', 'c*']", head=READ)
    run()
    results = json.loads(run.out)["a"]
    assert [[file["path"] for file in item] for item in results] == [["dist/core/index.js"], ["dist/c*/index.js"]]
    shutil.rmtree("dist/c*")
    edit("dist/core/stray.js", "")
    assert {step for step in run() if "[" in step} == {"a[0]"}
    assert Path("dist/c*/index.js").exists()

    chain(f"{build}, {files}, for_each = ['../..']")
    run(code=1)
    assert "`output_path` is outside" in run.messages
