"""A local run of an async flow keeps one whole version of its code, in the data directory."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from graft.service import bundles as uploads
from graft.usercode.loaded_modules import unload_directory
from graft.usercode.pinned_code import use_code

FLOW = """
    from graft import flow, signal, task
    from .steps import ship

    @flow
    async def order():
        await signal("paid")
        return await task(ship)()
"""
TARGET = "pinned_shop.flows:order"


@pytest.fixture
def release(write, tmp_path, monkeypatch):
    """Return a function that replaces the project, as a new container does. The data directory is outside it."""
    project = tmp_path / "app"
    monkeypatch.setenv("GRAFT_DATA", str(tmp_path / "volume"))

    def forget_modules():
        use_code(b"")
        unload_directory(str(project))

    def replace_project(body, **others):
        forget_modules()
        shutil.rmtree(project, ignore_errors=True)
        write("app/pinned_shop/__init__.py", "")
        write("app/pinned_shop/flows.py", FLOW)
        write("app/pinned_shop/steps.py", f"import importlib\nfrom framework import load\ndef ship():\n    {body}\n")
        for name, text in others.items():
            write(f"app/{name.replace('_in_', '/').replace('INIT', '__init__')}.py", text)
        monkeypatch.chdir(project)

    # Like Django, an installed framework imports the project's modules by names that no import statement shows.
    write("site-packages/framework.py", "from importlib import import_module as load")
    monkeypatch.syspath_prepend(tmp_path / "site-packages")
    yield replace_project
    forget_modules()
    sys.modules.pop("framework", None)


def start(graft):
    started = graft("run", TARGET, "--id", "r")
    assert started.code == 3, started.err
    return started


def finish(graft):
    finished = graft("signal", "r", "paid")
    assert finished.code == 0, finished.err
    return json.loads(graft("run", TARGET, "--id", "r").out)["result"]


@pytest.mark.parametrize("version", ["v1", "v2"])
def test_a_run_survives_the_replacement_of_its_project(graft, release, version):
    release("return 'v1'")
    start(graft)
    assert not Path(".graft-tasks").exists()
    release(f"return {version!r}")
    assert finish(graft) == "v1"


@pytest.mark.release
def test_a_backup_has_the_code(graft, release, tmp_path):
    release("return 'v1'")
    start(graft)
    assert graft("backup", str(tmp_path / "backup")).code == 0
    shutil.rmtree(tmp_path / "volume")
    release("return 'v2'")
    assert graft("restore", str(tmp_path / "backup"), str(tmp_path / "volume"), "--assume-current").code == 0
    assert finish(graft) == "v1"


@pytest.mark.release
def test_the_code_is_removed_with_its_last_run(graft, release, tmp_path, monkeypatch, downtime):
    monkeypatch.setattr(uploads, "PIN_SECONDS", -1.0)
    release("return 'v1'")
    start(graft)
    assert graft("run", TARGET, "--id", "other").code == 3
    assert graft("cancel", "other").code == 0
    downtime(1)
    assert graft("rm", "other").code == 0
    release("return 'v2'")
    shutil.rmtree(tmp_path / "volume/bundles")
    assert finish(graft) == "v1"
    assert graft("rm", "r").code == 0
    assert [*tmp_path.glob("volume/files/[0-9a-f]*"), *tmp_path.glob("volume/bundles/shared-*")] == []


@pytest.mark.release
def test_modules_that_a_framework_imports_have_the_same_version(graft, release):
    body = "return [VERSION, load('billing.models').VERSION, load('conf').VERSION]\nVERSION = "
    release(body + "1", billing_in_INIT="", billing_in_models="VERSION = 1", conf="VERSION = 1")
    start(graft)
    release(body + "2", billing_in_INIT="", billing_in_models="VERSION = 2", conf="VERSION = 2")
    assert finish(graft) == [1, 1, 1]


OPTIONAL = "try: return load('billing.admin').VERSION\n    except ModuleNotFoundError: return 'absent'\n# "


@pytest.mark.parametrize(("edit", "expected"), [("edited", "absent"), ("", 2)])
@pytest.mark.release
def test_an_added_module_is_hidden_if_it_belongs_to_a_later_version(graft, release, edit, expected):
    release(OPTIONAL, billing_in_INIT="")
    start(graft)
    release(OPTIONAL + edit, billing_in_INIT="", billing_in_admin="VERSION = 2")
    assert finish(graft) == expected


@pytest.mark.release
def test_a_module_that_could_not_be_pinned_causes_a_warning(graft, release):
    body = "return load('loose.models').VERSION  # "
    release(body, loose_in_models="VERSION = 1")
    start(graft)
    release(body + "edited", loose_in_models="VERSION = 2")
    assert finish(graft) == 2
    assert "loose/models.py is not pinned" in graft("logs", "r").out


@pytest.mark.release
def test_a_flow_in_an_installed_package_causes_a_warning(graft, release, write):
    release("pass")
    assert "pinned" not in start(graft).err.replace("pinned_shop", "")
    write("site-packages/installed_shop.py", "import graft\n@graft.flow\nasync def order(): pass")
    try:
        for command in ("run", "deploy"):
            result = graft(command, "installed_shop:order")
            assert (result.code, "runs of order are not pinned to their code" in result.err) == (0, True)
    finally:
        sys.modules.pop("installed_shop", None)


@pytest.mark.release
def test_code_that_exceeds_a_bundle_is_stored_next_to_the_flow(graft, release, monkeypatch):
    monkeypatch.setattr("graft.api.bundles.MAX_BYTES", 10)
    release("return 'v1'")
    assert "stored next to the flow" in start(graft).err
    Path("pinned_shop/steps.py").write_text("raise SystemExit")
    assert finish(graft) == "v1"
