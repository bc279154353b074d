"""Processes of one checkout that import different modules of an unnamed app."""

import re

import pytest

from graft.apps.releases import flow_source, has_sources, source_digest
from graft.engine.commands import RegisterRelease
from graft.engine.records import FlowSource
from graft.engine.registries.apps import COMPARE_FIRST
from tests.engine.test_releases import Shop

CORE = "import graft\napp = graft.App('site')"
MAIL = "from core import app\n@app.task\ndef send() -> None: ..."
NIGHTLY = "import mail\nfrom core import app\n@app.task(schedules=[{'cron': '0 3 * * *'}])\ndef backup() -> None: ..."


@pytest.fixture
def site(project):
    for name, text in (("core.py", CORE), ("mail.py", MAIL), ("nightly.py", NIGHTLY)):
        project.write(name, text)
    return project


def release_of(site, module):
    return re.search(r"release (\w+)", site.worker(f"{module}:app").err)[1]


def has_schedule(site):
    return "backup" in site.graft("schedule", "ls")[1]


@pytest.mark.parametrize("modules", [("mail", "nightly"), pytest.param(("nightly", "mail"), marks=pytest.mark.release)])
def test_processes_share_a_release_until_one_of_its_files_changes(site, modules):
    (release,) = {release_of(site, module) for module in (*modules, "mail")}
    assert has_schedule(site)
    (site.directory / "nightly.py").unlink()
    assert release_of(site, "mail") != release
    assert not has_schedule(site)


def test_a_flow_of_the_same_name_from_another_file_is_another_release():
    source = flow_source("order", release_of, source_digest(release_of))
    assert has_sources([source], [source])
    assert not has_sources([("order", "other.py", "0" * 12)], [source])


def test_the_second_of_two_new_workers_has_to_compare_the_release_of_the_first():
    shop = Shop()

    def register(release, flow, *compared):
        sources = (FlowSource(flow, f"{flow}.py", "digest"),)
        applied = shop.apply(RegisterRelease("shop", release, (), "", True, False, sources, compared, **shop.stamp()))
        return applied.refused, applied.result

    assert register("A", "mail") == (None, None)
    assert register("B", "nightly") == (COMPARE_FIRST, "A")
    assert register("A", "nightly", "A") == (None, None)
    assert [source.flow for source in shop.state.releases["shop@A"].sources] == ["mail", "nightly"]
