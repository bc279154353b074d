"""An imported workflow or crontab does what the original did, or flags the difference."""

import json
import subprocess
from pathlib import Path

import pytest

from graft_dsl.importers.crontab import import_crontab

INPUTS = {
    "stage": {"type": "string", "default": "Prod"},
    "dry": {"type": "boolean", "default": True},
    "count": {"type": "number", "default": 3},
    "word": {"type": "string", "default": "false"},
    "blank": {"type": "string"},
}
MARK = {"run": "echo ran >> out"}


@pytest.fixture
def imported(graft, write):
    """Import jobs, check the flow, and return the importer's notes."""

    def imported(jobs, **top):
        Path("ci.yml").write_text(json.dumps({"on": {"workflow_dispatch": {"inputs": INPUTS}}, "jobs": jobs} | top))
        Path("out").write_text("")
        result = graft("import", "github-actions", "ci.yml", "-o", "flow.toml", "--strict")
        checked = graft("check", "flow.toml")
        assert checked.code == 0, result.err + checked.err
        assert result.code == ("decide:" in result.err)
        return result.err.partition("\n")[2]

    return imported


def job(*steps, **matrix):
    return {"steps": list(steps)} | ({"strategy": {"matrix": matrix}} if matrix else {})


def run(graft):
    return graft("run", "flow.toml").code, Path("out").read_text().split()


CONDITIONS = {
    "inputs.stage != 'prod'": False,
    "'PROD' == inputs.stage": True,
    "startsWith(inputs.stage, 'pR') && endsWith(inputs.stage, 'OD')": True,
    "contains(inputs.stage, 'RO')": True,
    """contains(fromJSON('["PROD", "x"]'), inputs.stage)""": True,
    """contains(fromJSON('["production"]'), inputs.stage)""": False,
    "inputs.dry == 'true'": False,
    "inputs.dry == 1": True,
    "inputs.count == '3'": True,
    "github.event.inputs.count == '3'": True,
    "inputs.count > 2 && inputs.stage": True,
    "inputs.word": True,
    "inputs.blank": False,
    "!inputs.word": False,
    "inputs.word && !(inputs.blank || inputs.count < 0)": True,
    "(inputs.word && inputs.stage || 'other') == 'prod'": True,
    "(inputs.blank && inputs.stage || 'other') == 'other'": True,
    "github.event.inputs.dry && fromJSON(toJSON(inputs.word))": True,
    "fromJSON(inputs.word)": False,
    "env.MODE == 'step'": True,
    "steps.s1.outcome == 'Success'": True,
    "contains('success skipped', steps.s1.outcome)": True,
}


def test_conditions_follow_githubs_rules(graft, imported):
    steps = [
        {"id": f"s{number}", "if": condition, "env": {"MODE": "step"}, "run": f"echo {number} >> out"}
        for number, condition in enumerate(CONDITIONS)
    ]
    assert imported({"j": job(*steps)}, env={"MODE": "top"}) == ""
    assert run(graft) == (0, [str(number) for number, holds in enumerate(CONDITIONS.values()) if holds])


def test_values_are_formatted_as_on_github(graft, imported, monkeypatch):
    monkeypatch.delenv("CI", raising=False)
    script = "A=2; echo $CI ${{ inputs.count }} ${{ steps.a.outcome }} ${{ env.A }} >> out"
    assert imported({"j": job({"id": "a", "run": True}, {"run": script})}, env={"A": 1}) == ""
    assert run(graft) == (0, ["true", "3", "success", "1"])


def test_a_single_step_can_depend_on_the_matrix(graft, imported):
    step = {"if": "matrix.v == '3.9' || matrix.v == 'PyPy'", "run": "echo ${{ matrix.v }} >> out"}
    assert "each matrix item has its own workspace" in imported({"j": job(step, v=[3.9, "3.10", "pypy"])})
    assert sorted(run(graft)[1]) == ["3.9", "pypy"]


@pytest.mark.parametrize(
    ("flagged", "word"),
    [
        (job({"uses": "actions/checkout@v4", "with": {"ref": "published"}}, MARK), "published"),
        (job({"uses": "actions/checkout@v4", "with": {"path": "x"}, "continue-on-error": True}, MARK), "path: x"),
        (job({"run": "${{ matrix.c }}"}, MARK, c=["echo lint && false"]), "shell syntax"),
        (job({"run": 'echo "${{ env.D }}"', "env": {"D": "$HOME"}}, MARK), "shell syntax"),
        (job({"run": "${{ inputs.stage }}"}, MARK), "shell syntax"),
        (job({"run": "echo 'a\n${{ inputs.count }}'"}, MARK), "single quotes"),
        (job({"run": "sleep 1 > /dev/null 2>&1 &"}, MARK), "background"),
        (job(MARK | {"env": "${{ fromJSON(inputs.stage) }}"}), "must be a literal mapping"),
        (job(MARK | {"shell": "pwsh"}), "pwsh"),
        (job(MARK | {"working-directory": "${{ vars.D }}"}), "vars.D"),
        (job({"run": "echo ${{ matrix.x }} >> out"}, include="${{ fromJSON(inputs.stage) }}"), "dynamic matrix"),
        (job(MARK | {"if": "secrets.TOKEN != ''"}), "not translated"),
    ],
)
def test_a_step_that_would_differ_is_flagged_and_stops_its_job(graft, imported, flagged, word):
    assert word in imported({"j": flagged})
    code, output = run(graft)
    assert (code != 0, output) == (True, [])


CHECKOUT = {"uses": "actions/checkout@v4"}


@pytest.mark.parametrize("first", [[CHECKOUT], [CHECKOUT | {"continue-on-error": True}], []])
def test_a_job_that_changes_the_repository_stops_before_its_commands(graft, imported, first):
    steps = [*first, {"if": "inputs.dry", "run": "true"}, MARK, {"run": "git reset --hard"}]
    assert "git clone" in imported({"j": job(*steps), "other": job({"run": "true"})})
    assert run(graft) == (1, [])


def test_the_fresh_clone_leaves_the_users_files_alone(graft, imported):
    setup = "git init -q; git -c user.name=a -c user.email=a@b commit -q --allow-empty -m a; git remote add origin $PWD"
    subprocess.run(setup, shell=True, check=True)
    Path("private").touch()
    imported({"j": job(CHECKOUT, {"run": "git clean -fd"})})
    assert graft("run", "flow.toml").code == 0
    assert Path("private").exists()


def test_a_schedule_supplies_its_event(graft, imported):
    conditions = {
        "backup": "github.event_name == 'schedule'",
        "report": "github.event.schedule == '0 4 * * 0'",
        "other": "github.event.schedule == '0 4 * * 1'",
        "manual": "env.EVENT == 'workflow_dispatch'",
    }
    steps = [{"if": condition, "run": f"echo {name} >> out"} for name, condition in conditions.items()]
    on = {"workflow_dispatch": None, "schedule": [{"cron": "0 4 * * 0"}]}
    imported({"j": job(*steps)}, on=on, env={"EVENT": "${{ github.event_name }}"})
    assert graft("backfill", "flow.toml", "--from", "2026-03-01", "--to", "2026-03-01").code == 0
    assert run(graft) == (0, ["backup", "report", "manual"])


@pytest.mark.parametrize("step", [MARK | {"if": "github.ref != 'main'"}, MARK | {"env": {"R": "${{ github.ref }}"}}])
def test_a_value_that_only_github_knows_is_required(graft, imported, step):
    imported({"j": job(step)}, concurrency="${{ github.ref }}")
    result = graft("run", "flow.toml")
    assert result.code == 2
    assert "github_ref" in result.err.replace("-", "_")
    assert graft("run", "flow.toml", "--github-ref", "topic").code == 0
    assert Path("out").read_text() == "ran\n"


def test_a_concurrency_group_has_no_made_up_values(graft, imported):
    mark = {"run": 'echo "$KEY" >> out', "env": {"KEY": "${{ github.head_ref || github.run_id }}"}}
    imported({"j": job(mark)}, concurrency="${{ github.sha }}-${{ github.head_ref || github.run_id }}")
    assert graft("run", "flow.toml").code == 2
    assert graft("run", "flow.toml", "--github-sha", "abc", "--id", "mine").code == 0
    assert Path("out").read_text() == "mine\n"


def test_lookalikes_are_not_flagged(imported):
    script = "# it's & fine\nsleep 0 & wait\necho 'a & b' $((1 & 1)) ${{ inputs.count }} 2>&1 && true"
    assert (
        imported({"j": job({"uses": "actions/checkout@v4", "with": {"fetch-depth": 0}}, {"run": script}, MARK)}) == ""
    )


@pytest.mark.parametrize("matrix", [{}, {"n": [1, 2]}])
def test_a_failed_job_skips_its_dependants_and_lets_the_others_finish(graft, imported, matrix):
    jobs = {
        "lint": job({"run": "touch linted; test -e fixed"}, **matrix),
        "deploy": job({"run": "until test -e linted; do sleep 0.01; done; sleep 0.2"}, {"run": "echo deploy >> out"}),
        "middle": job({"run": "true"}) | {"needs": "lint"},
        "last": job({"run": "echo last >> out"}) | {"needs": ["middle", "deploy"]},
    }
    assert "each job has its own workspace" in imported(jobs)
    assert run(graft) == (1, ["deploy"])
    Path("fixed").touch()
    assert graft("retry", "last").code == 0
    assert Path("out").read_text().split() == ["deploy", "last"]


@pytest.mark.parametrize("end", ["\r", "\r\n"])
def test_crontab_line_ends(end):
    text = "# nightly\nOWNER=Ada Smith\n30 2 * * 1-5 backup.sh\n@daily tr -d '\r'\n"
    flows, left = import_crontab(text.replace("\n", end), zone="UTC")
    assert (flows, left) == import_crontab(text, zone="UTC")
    assert (list(flows), left) == (["backup", "tr"], [])


@pytest.mark.parametrize(
    "text", ["*/10 * * * * * echo", "0 0 12 * * MON-FRI echo", "0 1 * * * -s echo", "CRON_TZ=Nowhere\n@daily echo"]
)
def test_crontab_line_with_different_semantics_is_skipped(text):
    flows, left = import_crontab(text, zone="UTC")
    assert (flows, len(left)) == ({}, 1)


def test_a_no_break_space_in_a_cron_command_is_flagged():
    assert "U+00A0" in import_crontab("@daily echo\xa0hello", zone="UTC")[0].popitem()[1].text()


def test_cronie_extensions():
    document = import_crontab("RANDOM_DELAY=15\n0 1 * * * -n cat%a%\n", zone="UTC")[0].popitem()[1].document
    assert document["schedules"][0]["jitter"] == "15m"
    assert document["nodes"]["job"] == {"run": 'cd "$HOME" || exit; cat', "shell": ["/bin/sh", "-c"], "stdin": "a\n"}


@pytest.mark.parametrize(("end", "code"), [("&", 0), ("&> /dev/null", 0), ("& exit 3 # late", 1)])
def test_a_cron_job_in_the_background_finishes(graft, write, tmp_path, end, code):
    flows, _ = import_crontab(f"HOME={tmp_path}\n@daily (sleep 0.3; touch done) >log 2>&1 {end}", zone="UTC")
    write("flow.toml", flows.popitem()[1].text())
    assert (graft("run", "flow.toml").code, Path("done").exists()) == (code, True)


@pytest.mark.parametrize("command", ["setsid job", "(job &)", "job --daemon"])
def test_a_detached_cron_job_is_flagged(command):
    assert "foreground" in import_crontab(f"@daily {command}", zone="UTC")[0].popitem()[1].text()
