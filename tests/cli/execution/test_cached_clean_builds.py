"""A hit leaves a directory that its step empties, or a product that it appends to, as running the step would."""

import os
import shutil
from pathlib import Path

import pytest

from graft.platform import file_tracing

pytestmark = pytest.mark.skipif(bool(file_tracing.find_obstacle()), reason=file_tracing.find_obstacle())

BUILD = "mkdir -p dist/js; cp app dist/js"
PYTHON_BUILD = "os.makedirs('dist/js', exist_ok=True); shutil.copy('app', 'dist/js')"


@pytest.fixture
def define(graft, write):
    """Return a function that defines a cached step and later commands. Code that starts with `py` is a function."""

    def define(code, extra="", **later):
        if code.startswith("py "):
            write("first.py", f"import os, shutil\nfrom pathlib import Path\ndef step():\n    {code[3:]}\n")
            flow = "nodes.first = { python = 'first:step', cache = '1d' }\n"
        else:
            write("first.txt", code)
            flow = """nodes.first = { run = 'eval "$(cat first.txt)"', cache = '1d' }\n"""
        previous = "first"
        for name, command in later.items():
            flow += f"nodes.{name} = {{ run = '{command}', cache = '1d', needs = ['{previous}'] }}\n"
            previous = name
        write("flow.toml", flow + extra)
        return run

    def run():
        """Return the number of hits."""
        result = graft("run", "flow.toml")
        assert result.code == 0, result.err
        assert "warning" not in result.err
        return result.err.count("taken from")

    return define


def files_in(directory):
    return {str(path.relative_to(directory)) for path in Path(directory).rglob("*") if path.is_file()}


@pytest.mark.parametrize("runs", [1, 3])
@pytest.mark.parametrize(
    "code",
    [
        f"rm -rf dist; {BUILD}",
        f"rm -rf dist/*; {BUILD}",
        f"mkdir -p dist; find dist -mindepth 1 -delete; {BUILD}",
        "mkdir -p new/js; cp app new/js; rm -rf dist; mv new dist",
        "rm -rf dist",
        f"py shutil.rmtree('dist', ignore_errors=True); {PYTHON_BUILD}",
        f"py os.path.exists('dist') and shutil.rmtree('dist'); {PYTHON_BUILD}",
        f"py [path.unlink() for path in list(Path('dist').rglob('*.txt'))]; {PYTHON_BUILD}",
    ],
)
def test_a_clean_build_drops_a_deleted_asset(define, write, code, runs):
    for name in ("app", "static/js/kept.txt", "static/js/withdrawn.txt"):
        write(name, "")
    run = define(code, assets="mkdir -p dist; cp -r static/* dist")
    hits = [run() for _ in range(runs)]
    assert hits[2:] in ([], [2])
    assert "js/withdrawn.txt" in files_in("dist")
    os.unlink("static/js/withdrawn.txt")
    run()
    assert files_in("dist") - {"js/app"} == {"js/kept.txt"}
    write("dist/js/stray.txt", "")
    run()
    assert files_in("dist") - {"js/app"} == {"js/kept.txt"}


def test_a_shared_directory_costs_no_miss(define, write):
    write("app", "")
    run = define(BUILD, assets="echo > dist/js/logo")
    assert [run(), run()] == [0, 2]


def test_a_hit_keeps_a_file_that_its_step_would_spare(define, write):
    write("logs/log", "long enough\n")
    run = define("find logs -type f -size +9c -delete", "nodes.log = { run = 'echo >> logs/log', needs = ['first'] }")
    for _ in range(3):
        run()
    assert Path("logs/log").read_text() == "\n\n\n"


def test_a_hit_removes_a_file_within_the_ages_that_its_step_has_removed(define, write):
    stamp = "nodes.stamp = { run = 'touch -t $(cat year)01010000 dist/stamp', needs = ['first'] }"
    run = define("rm -rf dist; mkdir dist", stamp)
    hits = []
    for year in (2004, 2002, 2003, 2001, 2005, 2005):  # Each run meets the file of the one before.
        write("year", str(year))
        hits.append(run())
    assert hits == [0, 0, 0, 1, 0, 0]


@pytest.mark.parametrize("deleted", ["out", "out/all.log"])
@pytest.mark.parametrize(
    "code",
    [
        "rm -rf out; mkdir out; echo 1 >> out/all.log",
        "mkdir -p out; echo 1 >> out/all.log",
        "py os.makedirs('out', exist_ok=True); log = open('out/all.log', 'a'); log.write('1\\n'); log.close()",
    ],
)
def test_a_deleted_product_is_appended_again(define, code, deleted):
    run = define(code)
    assert [run(), run()] == [0, 1]
    (shutil.rmtree if deleted == "out" else os.unlink)(deleted)
    assert [run(), run()] == [0, 1]
    assert Path("out/all.log").read_text() == "1\n"


@pytest.mark.parametrize("clean", ["rm -rf out; mkdir out", "mkdir -p out; rm -f out/*"])
def test_a_clean_build_drops_earlier_additions_to_its_product(define, clean):
    run = define(f"{clean}; echo 1 >> out/all", "nodes.more = { run = 'echo 2 >> out/all', needs = ['first'] }")
    for _ in range(3):
        hits = run()
        assert Path("out/all").read_text() == "1\n2\n"
    assert hits == 1


def test_a_clean_build_hits_by_the_third_run_if_a_later_step_adds_one_file_and_replaces_another(define):
    later = "nodes.later = { run = 'echo > out/logo; echo 2 > out/all', needs = ['first'] }"
    run = define("rm -rf out; mkdir out; echo 1 > out/all", later)
    assert [run(), run(), run()] == [0, 0, 1]
    assert files_in("out") == {"all", "logo"}
    assert Path("out/all").read_text() == "2\n"


def test_a_clean_build_is_not_told_to_declare_a_file_that_it_removes(graft, define, write):
    run = define("rm -rf out; mkdir out", "nodes.log = { run = 'cat text > out/log', needs = ['first'] }")
    for text in ("a", "ab", "abc"):  # A hit removes only a file of the size that the step has removed.
        write("text", text)
        run()
    assert "first ran because out/log was missing or had changed\n" in graft("run", "flow.toml").err


def test_a_later_step_finds_an_appended_scratch_file(define):
    run = define("echo 1 >> $GRAFT_SCRATCH/x", "nodes.read = { run = 'cat $GRAFT_SCRATCH/x', needs = ['first'] }")
    assert [run(), run()] == [0, 0]


@pytest.mark.parametrize("cleanup", ["finally.wipe.run", "finally.group.nodes.wipe.run"])
def test_no_copy_outlives_a_file_that_finally_deletes(define, write, cleanup):
    write("sealed", "cynvagrkg")
    use = "nodes.use = { run = 'grep -q plain secret', needs = ['first'] }"
    run = define("tr a-z n-za-m < sealed > secret", f"{use}\n{cleanup} = 'rm secret'")
    for _ in range(3):
        run()
        assert not [file for file in files_in(".") if b"plaintext" in Path(file).read_bytes()]


def test_a_log_that_an_earlier_step_resets_is_a_product(graft, write):
    write(
        "flow.toml",
        """
        nodes.reset = { run = ': > errors.log' }
        nodes.scan = { run = 'echo 500 >> errors.log', needs = ["reset"], cache = "1d" }
        """,
    )
    for _ in range(3):
        assert graft("run", "flow.toml").code == 0
        assert Path("errors.log").read_text() == "500\n"
