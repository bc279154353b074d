"""Resolution and validation of named executors."""

import os

import pytest

from graft.config import load
from graft.config.rendering import render
from graft.errors import InvalidConfig
from graft.executors.definitions import find_executor, member_violations
from graft.executors.registry import load_type
from tests.support.plugins import install_plugins

PLUGIN = """
import attrs
open_executor = None

@attrs.frozen
class Settings:
    queue: str
    width: int = 1
"""
HEAD = '[executors.hpc]\ntype = "batch"\n'


@pytest.fixture
def project(tmp_path, monkeypatch):
    site_packages = tmp_path / "site"
    for path in install_plugins(site_packages, batch="batch_plugin", missing="no_such_plugin", empty="json").split(
        os.pathsep
    ):
        monkeypatch.syspath_prepend(path)
    (site_packages / "batch_plugin.py").write_text(PLUGIN)
    (tmp_path / "project/.git").mkdir(parents=True)
    return tmp_path / "project"


def test_the_nearest_definition_in_the_repository_wins(project):
    (flows := project / "flows").mkdir()
    (project.parent / "graft.toml").write_text('[executors.outside]\ntype = "batch"\nqueue = "q"')
    (project / "graft.toml").write_text(f'{HEAD}queue = "env:Q"\nstore = "jobs"\n[executors.other]\ntype = "env:UNSET"')
    executor = find_executor("hpc", project=flows, environ={"Q": "far"})
    assert (executor.settings.queue, executor.common.store) == ("far", str(project / "jobs"))
    (flows / "pyproject.toml").write_text('[tool.graft.executors.hpc]\ntype = "batch"\nqueue = "near"')
    assert find_executor("hpc", project=flows).settings.queue == "near"
    with pytest.raises(InvalidConfig, match="unknown executor 'outside'"):
        find_executor("outside", project=flows)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (HEAD, "`executors.hpc.queue`: this setting is required"),
        (HEAD + "max_job = 1", "graft.toml:3: `executors.hpc.max_job`: unknown .* mean `max_jobs`"),
        (HEAD + 'width = "wide"\nconfirm_timeout = 0', "3 problems"),
        (HEAD + 'store = "ftp://x"', "expected a directory, or an address"),
        (HEAD + 'queue = "env:UNSET"', "UNSET is not set"),
        ("[executors.hpc]", "`executors.hpc.type`: this setting is required"),
        ('executors.hpc.type = "pbs"', "unknown executor type 'pbs' .*batch, cheapest, dask"),
        ('executors.hpc.type = "missing"', "cannot be loaded"),
        ('executors.hpc.type = "empty"', "must define an attrs class"),
        ('executors.hpc = "slurm"', "expected a table"),
        ("[[executors]]", "expected tables such as"),
        ("[executors.hpc2]", "did you mean `hpc2`"),
        ("[executors.hpc", "graft.toml"),
    ],
)
def test_invalid_settings(project, text, expected):
    (project / "graft.toml").write_text(text)
    with pytest.raises(InvalidConfig, match=expected):
        find_executor("hpc", project=project)


def test_a_member_has_only_its_own_executors(project):
    (file := project / "member.toml").write_text(HEAD + 'queue = "env:Q"')
    loaded = load([file], environ={"Q": "private", "GRAFT_EXECUTORS__HPC__WIDTH": "3"}, check=member_violations)
    assert find_executor("hpc", project=None, member=loaded.settings.executors).settings.width == 3
    assert "private" not in render(loaded)
    for name in ("dask", "detached", "dask://127.0.0.1:1"):
        with pytest.raises(InvalidConfig, match="settings of `graft serve`"):
            find_executor(name, project=None, member=loaded.settings.executors)
    file.write_text('[executors.process]\ntype = "batch"')
    with pytest.raises(InvalidConfig, match=r"member.toml:2: .* reserved"):
        load([file], check=member_violations)


@pytest.mark.parametrize("head", ["[executors.cheapest]\n", '[executors.hpc]\ntype = "cheapest"\n'])
def test_a_plugin_keeps_its_name_when_a_release_adds_a_built_in_type(project, head):
    install_plugins(project.parent / "site", cheapest="batch_plugin", slurm="batch_plugin")
    (file := project / "graft.toml").write_text(head + 'queue = "spot"\nhourly_cost = 2')
    executors = load([file], check=member_violations).settings.executors
    (name,) = executors
    assert find_executor(name, project=project).settings.queue == "spot"
    assert find_executor(name, project=None, member=executors).settings.queue == "spot"
    assert load_type("slurm").__name__ == "graft.executors.slurm"  # It was built in from the start.
