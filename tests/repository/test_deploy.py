"""Validation of the deployment files and settings in `examples/deploy/`."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from configparser import ConfigParser
from pathlib import Path
from typing import Any

import pytest

from graft.config import Settings, load
from graft.config.consistency import unfit_for_serving
from graft.member.server.lifecycle import ARCHIVE_SECONDS, DEREGISTER_SECONDS, HAND_OVER_SECONDS, RELEASE_SECONDS
from graft.platform.privileges import CAPABILITIES
from tests.support.programs import find_program

yaml = pytest.importorskip("yaml")
ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "examples" / "deploy"
UNIT = DEPLOY / "systemd" / "graft.service"
STOP_SECONDS = (
    float(Settings().engine.drain_timeout) + HAND_OVER_SECONDS + RELEASE_SECONDS + ARCHIVE_SECONDS + DEREGISTER_SECONDS
)


def test_kubernetes_manifests_are_valid() -> None:
    validate = pytest.importorskip("kubernetes_validate")
    objects = list(yaml.safe_load_all((DEPLOY / "kubernetes" / "graft.yaml").read_text()))
    assert len(objects) == 7
    for obj in objects:
        validate.validate(obj, "1.30", strict=True)
    objects[-1]["spec"]["replica"] = 3
    with pytest.raises(validate.ValidationError):
        validate.validate(objects[-1], "1.30", strict=True)


def test_compose_services_have_valid_settings() -> None:
    compose = yaml.safe_load((DEPLOY / "compose" / "compose.yaml").read_text())
    services: dict[str, Any] = compose["services"]
    certs = services.pop("certs")
    assert list(services) == ["graft-0", "graft-1", "graft-2"]
    assert (DEPLOY / "compose" / certs["build"]["context"]).resolve() == ROOT
    assert (ROOT / certs["build"]["dockerfile"]).is_file()
    for name, service in services.items():
        settings = load(environ=service["environment"], host_name="other").settings
        assert unfit_for_serving(settings) == []
        assert settings.node_id == name
        assert settings.discovery.initial_set() == tuple(services)
        assert settings.transport.advertise_address == f"{name}:{settings.transport.listen_port}"
        assert settings.resources.worker_user
        assert (service["cap_drop"], service["cap_add"]) == (["ALL"], list(CAPABILITIES))
        assert settings.security.cert_file.endswith(f"/{name}.crt")
        mounts = dict(volume.split(":")[:2] for volume in service["volumes"])
        assert mounts.keys() <= compose["volumes"].keys()
        assert settings.storage.directory in mounts.values()
        assert service["environment"]["GRAFT_DATA"] == settings.storage.directory  # for commands in the container
        assert set(service["depends_on"]) == {"certs"}
        assert settings.observability.http_listen in service["healthcheck"]["test"][-1]
        assert float(service["stop_grace_period"].rstrip("s")) > STOP_SECONDS


def test_compose_gives_each_member_only_its_own_key(tmp_path: Path) -> None:
    command = [find_program("docker-compose"), "-f", DEPLOY / "compose" / "compose.yaml", "config"]
    variables = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}", "DOCKER_HOST": f"unix://{tmp_path}/none"}
    subprocess.run(command, env=variables, capture_output=True, check=True)
    services = yaml.safe_load(command[2].read_text())["services"]
    certs = services.pop("certs")
    for volume, target in (mount.split(":") for mount in certs["volumes"]):
        assert target == f"{certs['working_dir']}/{volume}"
        (tmp_path / volume).mkdir()
    subprocess.run([word.replace("$$", "$") for word in certs["command"]], cwd=tmp_path, env=variables, check=True)
    for name, service in services.items():
        keys = [key for mount in service["volumes"] for key in tmp_path.glob(f"{mount.partition(':')[0]}/*.key")]
        assert [(key.name, key.stat().st_mode & 0o777) for key in keys] == [(f"{name}.key", 0o600)]


def test_systemd_unit_allows_graceful_shutdown() -> None:
    unit = ConfigParser(interpolation=None)
    unit.optionxform = str  # type: ignore[assignment,method-assign]
    unit.read(UNIT)
    service = unit["Service"]
    assert service["AmbientCapabilities"].split() == [f"CAP_{name}" for name in CAPABILITIES]
    assert service["KillMode"] == "mixed"
    assert float(service["TimeoutStopSec"]) > STOP_SECONDS
    assert service["RestartPreventExitStatus"] == "2"
    assert service["RestartForceExitStatus"] == "SIGHUP"  # systemd treats SIGHUP as a clean exit


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="there is no systemd-analyze")
@pytest.mark.parametrize("mistake", [False, True])
def test_systemd_accepts_the_unit(tmp_path: Path, mistake: bool) -> None:
    text = UNIT.read_text().replace("/opt/graft/.venv/bin/graft", str(Path(sys.executable).with_name("graft")))
    (tmp_path / "graft.service").write_text(text.replace("KillMode=", "KilMode=") if mistake else text)
    verify = ["systemd-analyze", "verify", "--man=no", str(tmp_path / "graft.service")]
    done = subprocess.run(verify, capture_output=True, text=True, timeout=60)
    assert ("KilMode" in done.stderr) == mistake
    assert mistake or done.returncode == 0, done.stderr


@pytest.mark.parametrize(
    ("page", "file"),
    [("operate/deploy.md", "systemd/graft.service"), ("reference/helm.md", "kubernetes/graft.yaml")],
)
def test_docs_reference_the_deployment_files(page: str, file: str) -> None:
    assert f"examples/deploy/{file}" in (ROOT / "docs" / page).read_text()


def test_the_deployment_guide_gives_every_member_the_secrets_key() -> None:
    page = (ROOT / "docs/operate/deploy.md").read_text()
    assert page.count('secrets_key = "file:secrets-key"') == page.count("node_id = ")
    assert "scp secrets-key " in page
