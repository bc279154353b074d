"""Only `graft resume` and `graft retry` move a local run to an environment that may address other services."""

import pytest

from tests.cli.process.test_caller_environment import APPROVAL, BLOCK, Project, project  # noqa: F401
from tests.support.matrices import release_except

# ruff: noqa: F811
QUERY = "run = 'env | grep ^PGHOST= >> seen || echo default >> seen'"  # like psql, it never expands the variable
NEXT = f'[nodes.b]\nneeds = ["a"]\n{QUERY}'
UNDO = f'needs = ["done"]\n[nodes.done]\nrun = "true"\nundo = {{ {QUERY} }}'


def start_waiting(project, rest=NEXT, **env):
    project.write("flow.toml", f"[nodes.a]\n{APPROVAL}\n{rest}")
    project.graft("s", "run flow.toml --id r", 3, **env)


@pytest.mark.parametrize(
    ("rest", "command", "code"),
    release_except(
        [
            (NEXT, "approve r", 0),
            (UNDO, "reject r", 1),
            (UNDO, "cancel r", 0),
            (f"[finally.f]\n{QUERY}", "cancel r", 0),
            (f"[on.failure]\n{QUERY}", "reject r", 1),
        ],
        in_ci={0, 2},
    ),
    ids=["next", "reject-undo", "cancel-undo", "finally", "hook"],
)
def test_an_implicitly_read_variable_cannot_change(project, rest, command, code):
    start_waiting(project, rest, PGHOST="staging")
    assert "different PGHOST," in project.graft("s", command, 2, PGHOST="prod")
    project.graft("s", command, code, PGHOST="staging", DISPLAY=":7")
    assert project.seen() == ["PGHOST=staging"]


def test_only_an_explicit_resume_accepts_an_unset_variable(project):
    project.write("flow.toml", f"[nodes.a]\n{BLOCK}\neffect = 'once'\noutput = 'none'\n{NEXT}")
    with project.start("s", "run flow.toml --id r", PGHOST="staging"):
        project.wait_for("started-s")
    for command in ("resolve r/a --did", "run flow.toml --id r", "upgrade r --to flow.toml", "cancel r/a"):
        assert "different PGHOST," in project.graft("s", command, 2)
    assert "differs in PGHOST" in project.graft("s", "resume r", 7)
    project.graft("s", "resolve r/a --did")
    assert project.seen() == ["default"]


@pytest.mark.release
def test_another_ci_job_can_approve(project):
    start_waiting(project, PGHOST="staging", CI_JOB_URL="https://ci.example/1", REQUEST_ID="1")
    project.graft("s", "approve r", PGHOST="staging", CI_JOB_URL="https://ci.example/2")
    assert project.seen() == ["PGHOST=staging"]


def test_a_new_variable_is_withheld(project):
    start_waiting(project)
    project.graft("s", "run flow.toml --id second", 3)
    assert "without PGHOST" in project.graft("s", "approve r", PGHOST="prod")
    with project.owner():
        project.graft("s", "approve second", PGHOST="prod")
        assert project.seen(2) == ["default"] * 2


@pytest.mark.release
def test_an_upgrade_supplies_the_variables_that_only_the_new_flow_reads(project):
    start_waiting(project)
    project.write("flow.toml", f"[nodes.a]\nrun = 'echo $REGION >> seen'\n{NEXT}")
    project.graft("s", "upgrade r --to flow.toml", REGION="eu", PGHOST="prod")
    assert project.seen() == ["eu", "default"]


def test_a_credential_can_be_rotated_but_a_secret_address_cannot_change(project):
    rest = """
        [secrets]
        db = { env = "DB_SECRET" }
        token = { env = "TOKEN" }
        [nodes.b]
        needs = ["a"]
        run = 'echo $A $B >> seen'
        env = { A = "${ secrets.db }", B = "${ secrets.token }" }
    """
    start_waiting(project, rest, DB_SECRET="db://staging", TOKEN="old-token")
    assert "different DB_SECRET," in project.graft("s", "approve r", 2, DB_SECRET="db://prod", TOKEN="new-token")
    assert "different TOKEN," in project.graft("s", "approve r", 2, DB_SECRET="db://staging")
    project.graft("s", "approve r", DB_SECRET="db://staging", TOKEN="new-token")
    assert project.seen() == ["db://staging", "new-token"]


@pytest.mark.release
def test_a_run_with_nothing_to_clean_up_can_be_cancelled_from_anywhere(project):
    start_waiting(project, f"{NEXT}\nundo = {{ {QUERY} }}", PGHOST="staging")
    project.graft("s", "cancel r", PGHOST="prod")
    assert project.seen() == []


@pytest.mark.release
def test_a_change_can_be_accepted_without_resuming(project):
    start_waiting(project, UNDO, PGHOST="old")
    project.graft("s", "cancel r", PGHOST="new", GRAFT_ACCEPT_ENVIRONMENT="1")
    assert project.seen() == ["PGHOST=new"]


def test_a_paused_run_is_protected_after_its_owner_has_died(project):
    with project.owner():
        start_waiting(project, UNDO, PGHOST="staging")
        project.graft("s", "pause r")
    assert "different PGHOST," in project.graft("s", "cancel r", 2, PGHOST="prod")
    with project.owner():
        assert "different PGHOST," in project.graft("s", "unpause r", 2, PGHOST="prod")


def test_only_an_explicit_resume_moves_a_run_to_the_servers_environment(project):
    start_waiting(project, f"[finally.f]\n{QUERY}", PGHOST="staging")
    with project.owner("serve"):
        for command in ("cancel", "approve"):
            assert "server's environment" in project.graft("s", f"{command} r --server unix:.graft/socket", 2)
        assert project.seen() == []
        project.graft("s", "resume r --server unix:.graft/socket")
    assert project.seen() == ["default"]


@pytest.mark.release
def test_a_run_that_moves_to_the_server_keeps_its_directory(project):
    project.write(
        "steps.py",
        f"import os\ndef record():\n    with open('{project.path}/seen', 'a') as file: file.write(os.getcwd())",
    )
    project.write("flow.toml", f"[nodes.a]\n{APPROVAL}\n[nodes.b]\nneeds = ['a']\npython = 'steps:record'")
    (project.path / "start").mkdir()
    Project(project.path / "start").graft("s", "run ../flow.toml --id r --data ../.graft", 3)
    with project.owner("serve"):
        project.graft("s", "approve r --server unix:.graft/socket", GRAFT_ACCEPT_ENVIRONMENT="1")
        assert project.seen(1) == [str(project.path / "start")]
