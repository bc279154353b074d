"""Warnings and hints for an incomplete set-up."""

import tempfile
from pathlib import Path

import pytest

from graft.cli.commands.inspection.schedule import environment_text
from graft.transport.methods import describe_requirement
from graft.use_cases.cluster.checks import check_isolation
from graft.use_cases.connections.location import Location


@pytest.fixture
def public():
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        Path(name).chmod(0o755)
        yield Path(name).resolve()


def warnings(directory, settings=""):
    (config := directory / "graft.toml").touch(0o600)
    config.write_text(f"resources.worker_user = '61001'\n[namespaces.red]\nworker_user = '61002'\n{settings}")
    return "\n".join(check_isolation(directory / "data", [str(config)]))


@pytest.mark.parametrize(("mode", "warns"), [(0o644, True), (0o600, False)])
def test_doctor_checks_the_secret_files_of_settings(public, mode, warns):
    (secret := public / "token").write_text("secret")
    secret.chmod(mode)
    assert (f"61001 can read {secret}" in warnings(public, "environment.TOKEN = 'file:token'")) == warns


@pytest.mark.parametrize(("mode", "warns"), [(0o700, True), (0o711, False)])
@pytest.mark.parametrize("subject", ["Python", "the data directory"])
def test_doctor_checks_that_steps_can_reach_what_they_need(public, monkeypatch, subject, mode, warns):
    (python := public / "python").touch()
    python.chmod(0o755)
    monkeypatch.setattr("sys.executable", str(python))
    public.chmod(mode)
    assert (f"61001, 61002 cannot reach {subject}" in warnings(public)) == warns


def test_a_denial_suggests_only_namespaces_that_allow_the_call():
    grants = frozenset({"author@red", "viewer@blue"})
    assert describe_requirement("Workflows/List", grants, "default").endswith("namespace blue or red?")
    assert describe_requirement("Workflows/Start", grants, "default").endswith("namespace red?")
    assert "?" not in describe_requirement("Workflows/Start", frozenset({"viewer@blue"}), "blue")


@pytest.mark.parametrize(
    ("method", "grant", "namespace", "expected"),
    [
        ("Workflows/Get", "author@blue", "red", "the role viewer@red; did you mean to select the namespace blue?"),
        ("Workflows/Start", "viewer@red", "red", "the role author@red"),
        ("Workflows/CreateToken", "author@red", "red", "the role operator@red"),
        ("Workflows/Start", "viewer@red", "default", "the role author in the namespace default"),
        ("Workflows/Start", "viewer", "default", "the role author"),
        ("Workflows/Audit", "operator@red", "red", "the role operator for the whole cluster"),
    ],
)
def test_a_denial_names_the_least_role(method, grant, namespace, expected):
    assert describe_requirement(method, frozenset({grant}), namespace) == expected


def test_schedules_name_the_environment_of_their_namespace():
    location = Location(servers=("127.0.0.1:7400",), namespace="red")
    assert "`namespaces.red.environment`" in environment_text(location, detach=False)
