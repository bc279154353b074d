"""A command that takes several files gets the paths of stored copies."""

import json
import sys

import pytest

from graft.errors import InvalidFlow
from graft_dsl import compile_text

BUILD = """
[params.mode]
type = "string"
default = "release"
[params.names]
type = "list[string]"
default = ["an app", "lib"]
[nodes.build]
for_each = "${ params.names }"
run = 'case $NAME in bad) exit 1;; none) exit 9;; esac; echo "$MODE $NAME" > "$NAME.bin"'
env = { MODE = "${ params.mode }", NAME = "${ item }" }
output = "file"
output_path = "${ item }.bin"
"""
READ = """
import json, os, sys
paths = json.loads(os.environ.get("FILES") or sys.argv[1])
assert not any(path and os.path.dirname(os.path.abspath(path)) == os.getcwd() for path in paths)
print(json.dumps([path and open(path).read().strip() for path in paths]))
"""
PACK = f"""
[nodes.by_env]
exec = ["{sys.executable}", "-IS", "read.py"]
env = {{ FILES = "${{ build.out }}" }}
output = "json"
cache = "1d"
[nodes.by_argument]
exec = ["{sys.executable}", "-IS", "read.py", "${{ build.out }}"]
output = "json"
[nodes.spread]
exec = "${{ ['cat', '/dev/null'] + [file for file in build.out if file != null] }}"
output = "lines"
cache = "1d"
[outputs]
all = "${{ [by_env.out, by_argument.out, spread.out] }}"
"""


def packed(graft, *arguments):
    result = graft("run", "flow.toml", "-q", *arguments)
    assert result.code == 0, result.err
    by_env, by_argument, spread = json.loads(result.out)["all"]
    assert by_argument == by_env
    assert spread == [text for text in by_env if text is not None]
    return by_env


@pytest.mark.release
def test_cached_steps_read_the_files_of_their_own_run(graft, write):
    write("read.py", READ)
    write("flow.toml", f"{BUILD}cache = '1d'\n{PACK}")
    for mode in ("release", "debug", "release"):
        assert packed(graft, "--mode", mode) == [f"{mode} an app", f"{mode} lib"]
    assert packed(graft, "--names", "[]") == []


def test_failed_and_skipped_items_are_null(graft, write):
    write("read.py", READ)
    write("flow.toml", f"{BUILD}tolerate = 1\nskip_on = [9]\n{PACK}")
    assert packed(graft, "--names", '["bad", "lib", "none"]') == [None, "release lib", None]


def test_python_dag_passes_the_files_of_a_pattern(graft, write):
    write("read.py", READ)
    write(
        "flow.py",
        f"""
        from graft import exec_, flow, shell

        @flow
        def main():
            parts = shell("split", "echo 1 > 'a 1.txt'; echo 2 > b.txt", output="files", output_path="*.txt")
            by_env = exec_("by_env", [{sys.executable!r}, "-IS", "read.py"], env={{"FILES": parts}}, output="json")
            spread = exec_("spread", ["cat"] + parts, output="lines")
            return {{"by_env": by_env, "spread": spread}}
        """,
    )
    result = graft("run", "flow.py", "-q")
    assert result.code == 0, result.err
    assert json.loads(result.out) == {"by_env": ["1", "2"], "spread": ["1", "2"]}


@pytest.mark.parametrize("value", ["{'a': build.out[0]}", "[build.out, build.out]", "[build.out[0], 'x']"])
def test_files_may_be_nested(value):
    compile_text(f'{BUILD}[nodes.use]\nrun = "true"\nenv = {{ FILES = "${{ {value} }}" }}')


@pytest.mark.parametrize("use", ['stdin = "${ build.out }"', 'cwd = "${ build.out }"'])
def test_no_hint_leads_to_the_original_paths(use):
    with pytest.raises(InvalidFlow) as caught:
        compile_text(f'{BUILD}[nodes.use]\nrun = "true"\n{use}')
    (diagnostic,) = caught.value.diagnostics
    assert "json(" not in diagnostic.suggestion
    assert "`env`" in diagnostic.suggestion
