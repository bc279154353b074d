"""Advice for flows without `[sim]` settings."""

import json
import shlex
from pathlib import Path

import pytest

from graft.testing import simulate

EXAMPLES = Path(__file__).resolve().parents[3] / "examples"
GALLERY = EXAMPLES / "sim-gallery"
REVIEW = "[nodes.review]\nwait = 'approval'\ntimeout = '1d'\n"
DECLINED = REVIEW + "on_timeout = { value = { approved = false } }\n"
PUBLISH = "[nodes.publish]\nneeds = ['review']\nrun = 'publish'\n"
FLAKY = "\n[sim.mock.{}]\nfails = {{ 'exit.1' = 0.1 }}"
GUARDED = PUBLISH + "when = 'review.out.approved'\n"


def without_sim(name):
    return (GALLERY / name).read_text().rpartition("\n\n")[0]


@pytest.fixture
def advise(tmp_path):
    def advise(text, faults="no_answer", seeds=5, **options):
        (tmp_path / "flow.toml").write_text(text)
        return simulate(tmp_path / "flow.toml", seeds=seeds, faults=faults, **options).play().advice

    return advise


def mapped(text):
    return "[nodes.g]\nfor_each = [1, 2]\n" + text.replace("[nodes.", "[nodes.g.nodes.")


@pytest.mark.parametrize(
    ("text", "steps"),
    [
        (DECLINED + PUBLISH + "[nodes.announce]\nneeds = ['publish']\nrun = 'x'", ["publish"]),
        (DECLINED + PUBLISH + "env = { BY = '${ review.out.by }' }", ["publish"]),
        (REVIEW + "on_failure = 'continue'\n" + PUBLISH + "join = 'all_done'", ["publish"]),
        (REVIEW + "on_timeout = { value = { by = '${ run.id }' } }\n" + PUBLISH, ["publish"]),
        (DECLINED.replace("review", "review.nodes.legal") + PUBLISH, ["publish"]),
        (mapped(DECLINED + PUBLISH), ["g/publish"]),
        (mapped(DECLINED + GUARDED), []),
        (DECLINED + GUARDED + "[[sim.runs]]\n[[sim.runs]]", []),
        (DECLINED + PUBLISH + "when = 'not review.out.approved'", []),
        (DECLINED + PUBLISH + "env = { OK = '${ review.out.approved }' }", []),
        (DECLINED.replace("false", "true") + PUBLISH, []),
        (DECLINED + "[finally.clean]\nrun = 'clean'", []),
        (REVIEW + "catch = [{ on = ['timeout'], to = 'remind' }]\n[nodes.remind]\nrun = 'x'\n" + PUBLISH, []),
        (without_sim("unapproved-post.fixed.toml"), []),
    ],
    ids=range(14),
)
@pytest.mark.release
def test_only_steps_that_ignore_an_expired_approval_are_reported(advise, text, steps):
    assert [advice.step for advice in advise(text) if advice.is_warning] == steps


@pytest.mark.parametrize("options", [{"tier": "full"}, {"explore": True, "members": 1}])
def test_expired_approval_is_reported_in_every_mode(advise, options):
    assert advise(DECLINED + PUBLISH, **options)[0].rule == "unapproved"


def test_warning_has_a_line_replays_and_fails_only_strict(graft, tmp_path):
    flow = tmp_path / "post.toml"
    flow.write_text(without_sim("unapproved-post.toml"))
    command = ("sim", str(flow), "--seeds", "5", "--faults", "no_answer", "--tier", "core", "--json")
    result = graft(*command)
    (advice,) = json.loads(result.out.splitlines()[-1])["advice"]
    assert (result.code, advice["rank"], advice["line"]) == (0, 1, 16)
    assert 'when = "review.out.approved"' in advice["fix"]
    trace = graft(*shlex.split(advice["command"])[1:]).out
    assert trace.index("times out and uses its default") < trace.index("`publish` takes effect")
    assert f"warning: {advice['message']}" in trace
    assert graft(*command, "--strict").code == 1


@pytest.mark.release
def test_suggested_guard_works_for_a_name_with_a_dash(advise):
    flow = (DECLINED + PUBLISH).replace("review", "sign-off")
    guard = advise(flow)[0].fix.removeprefix("add ").partition(";")[0]
    assert not any(advice.is_warning for advice in advise(flow + guard))


def test_strict_test_fails_on_a_warning(advise):
    with pytest.raises(AssertionError, match="runs although the approval"):
        advise(DECLINED + PUBLISH, strict=True)


@pytest.mark.release
def test_retry_advice_is_ranked_by_failures(advise):
    text = "[nodes.a]\nrun = 'a'\n[nodes.b]\nfor_each = 'range(5)'\nrun = 'b'\n[nodes.c]\nrun = 'c'\nretry = {}"
    assert not advise(text, "step_error", 25)  # an invented error is no evidence
    first, second = advise(text + "".join(map(FLAKY.format, "abc")), "step_error", 25)
    assert (first.rule, first.step, first.line, second.step) == ("missing_retry", "b", 3, "a")
    assert first.runs > second.runs


@pytest.mark.release
def test_advice_points_into_sub_flows(advise, tmp_path):
    (tmp_path / "child.toml").write_text("\n\n[nodes.a]\nrun = 'a'")
    (advice,) = advise("[nodes.sub]\nflow = 'child.toml'" + FLAKY.format("'sub/a'"), "step_error", 15)
    assert advice.location.endswith("child.toml:3")


def test_advice_points_into_python_flows(tmp_path):
    (tmp_path / "flaky.py").write_text(
        "import graft\n@graft.task\ndef pay() -> None: ...\n"
        "@graft.flow(sim={'mock': {'pay': {'fails': {'python.RuntimeError': 0.5}}}})\ndef order(): pay()"
    )
    (advice,) = simulate(tmp_path / "flaky.py", seeds=8, faults="step_error").play().advice
    assert advice.file.endswith("flaky.py")
    assert "pay" in advice.source_line


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ((GALLERY / "narrow-pool.toml").read_text(), r"needs about 1[45]m.*40 items.*`encoder` \(2 at.*toml:4"),
        (
            "timeout = '1m'\n[resources]\napi.rate = '2/m'\n[nodes.a]\n"
            "for_each = 'range(8)'\nrun = 'a'\nuses = { api = 1 }",
            r"needs about 3m.*8 items.*pool `api`",
        ),
        (
            "[nodes.g]\ntimeout = '1m'\n[nodes.g.nodes.a]\nfor_each = 'range(8)'\nmax_parallel = 1\nrun = 'a'\n"
            "[sim.mock.'g/a']\nlatency = '20s'",
            r"`g` needs.*`max_parallel`.*toml:2",
        ),
        ("[nodes.a]\nrun = 'a'\ntimeout = '1s'\n[sim.mock.a]\nlatency = '9s'", r"`a` can outlast.*toml:3"),
    ],
    ids=["pool", "rate", "group", "step"],
)
@pytest.mark.release
def test_missed_deadline_names_its_cause(advise, text, hint):
    with pytest.raises(AssertionError, match=hint):
        advise(text, ())
