"""Headers, env files, YAML params and the cache of environments."""

import fcntl
import os
from pathlib import Path

import pytest

from graft.cli.options.yaml_params import parse_yaml_params
from graft.errors import UsageError
from graft.use_cases.run_environment.env_files import read_env_files
from graft.usercode.environments.flow_base import base_directory, base_file, is_same_base, with_flow_file
from graft.usercode.environments.header import Header, read_header
from graft.usercode.environments.installed import Installation, Unsatisfied
from graft.usercode.environments.store import DIRECTORY_VARIABLE, READY, get_or_build
from graft_dsl import coerce_params, compile_text

HEADER = '# /// script\n# dependencies = ["a>1"]\n# ///\n'


@pytest.mark.parametrize("name", ["flow.py", "flow.toml"])
def test_header(tmp_path, name):
    def read(text):
        (tmp_path / name).write_text(text)
        return read_header(tmp_path / name)

    assert read("\ufeff" + HEADER.replace("\n", " \r\n")) == read("x = 1\n" + HEADER) == Header(("a>1",))
    assert read(f"run = '''\n{HEADER}'''") is None
    for text in (HEADER * 2, HEADER[:-6], HEADER.replace(">1", " 1"), HEADER.replace("ies", "y")):
        with pytest.raises(UsageError, match=f"{name}:1: invalid script header"):
            read(text)


def test_requirements_follow_extras_and_markers(tmp_path):
    (tmp_path / "a_b-2.dist-info").mkdir()
    (tmp_path / "a_b-2.dist-info/METADATA").write_text("Name: a-b\nRequires-Dist: c; extra == 'more'\n")
    installation = Installation("3.12.1", [str(tmp_path)])
    assert installation.match_header(Header(("A.b>1", "d; python_version < '3.12'"))) == {"a-b": "2"}
    for header in (Header(("a-b[more]",)), Header(("a-b<2",)), Header((), ">=3.13")):
        with pytest.raises(Unsatisfied):
            installation.match_header(header)


def test_cache_rebuilds_partial_environments_and_removes_unused_ones(tmp_path, monkeypatch):
    def build(directory, lock):
        (directory / "bin").mkdir(parents=True)
        (directory / "bin/python").touch()

    monkeypatch.setenv(DIRECTORY_VARIABLE, str(tmp_path))
    old, busy, recent, partial = (get_or_build(letter * 32, build) for letter in "abcd")
    (partial / READY).rename(partial / "leftover")
    for directory in (old, busy):
        os.utime(directory / READY, (0, 0))
    with open(busy / READY) as ready:
        fcntl.flock(ready, fcntl.LOCK_SH)
        get_or_build("d" * 32, build)
    assert {file.parent for file in tmp_path.glob(f"*/{READY}")} == {busy, recent, partial}
    assert not (partial / "leftover").exists()


def test_env_file(tmp_path, monkeypatch):
    monkeypatch.setenv("T_SET", "shell")
    file = tmp_path / ".env"
    file.write_text("\ufeffexport T_A=1 # note\r\nT_SET=file\nT_B=${T_A}${T_SET}\nT_C='${T_A}'")
    assert read_env_files([file]) == {"T_A": "1", "T_B": "1shell", "T_C": "${T_A}"}
    file.write_text('T_A=1\n\nT_B="unclosed')
    with pytest.raises(UsageError, match=":3: invalid assignment"):
        read_env_files([file])


@pytest.mark.parametrize(
    ("type_", "text", "expected"),
    [
        ("list[string]", "[NO, 010, 1.10, 12:30, true]", ["NO", "010", "1.10", "12:30", "true"]),
        ("any", "[NO, 010, 1.10, 12:30, True, ~, !!str 1]", ["NO", "010", 1.1, "12:30", True, None, "1"]),
        ("any", '"12"', "12"),
        ("int", "010", 10),
        ("bool", "no", False),
        ("any", "[&x {a: 1, b: 1}, {b: 2, <<: *x}]", [{"a": 1, "b": 1}, {"a": 1, "b": 2}]),
    ],
)
def test_yaml_values_follow_the_declared_type(type_, text, expected):
    params = compile_text(f'graft = 1\nparams.p.type = "{type_}"\nnodes.a.run = "true"').plan.root.params
    assert coerce_params(params, parse_yaml_params(f"p: {text}", params), from_text=False) == {"p": expected}


@pytest.mark.parametrize("text", ["a: 2", "b: !custom 1", "---\nb: 1", "b: ]"])
def test_yaml_errors_name_the_line(text):
    with pytest.raises(ValueError, match="line 2"):
        parse_yaml_params(f"a: 1\n{text}", ())


@pytest.mark.parametrize("directory", ["/", "/a/../b", "/graft-file:x/y"])
@pytest.mark.parametrize("name", ["flow.py", "package/100%.py", "/dev/null", "\udcff.toml"])
def test_base_records_the_flow_file(directory, name):
    base = str(Path(with_flow_file(directory, Path(directory, name))))
    assert (base_directory(base), base_file(base)) == (directory, Path(directory, name))
    assert (base_directory(directory), base_file(directory)) == (directory, None)
    assert is_same_base(base, directory)
    assert not is_same_base(base, with_flow_file(directory, Path(directory, "other.py")))
