"""`graft sim --from`, `--save-mocks` and `--mocks`."""

import json
import shlex

import pytest

from graft.errors import UsageError
from graft.plan.tags import TAG
from graft.testing import simulate
from graft.use_cases.explanations.credentials import mask_credentials

BATCH = """
name = "batch"
timeout = "10m"
resources = { encoder = 20 }
params.count = { type = "int" }
params.pin = { type = "string", secret = true }

[nodes.login]
run = '''echo '{"access_token": "issued-value", "echo": "'$PIN'"}' '''
env = { PIN = "${ params.pin }" }
output = "json"

[nodes.videos]
run = "seq $N"
env = { N = "${ params.count }" }
output = "lines"

[nodes.encode]
for_each = "videos.out"
run = "sleep 0.2; echo v$V"
env = { V = "${ item }" }
uses = { encoder = 1 }

[outputs]
files = "${ encode.out }"
count = "${ params.count }"
"""


def outputs(flow, mocks, **options):
    results = []
    simulate(flow, seeds=[1], faults="clock_jump", mocks=mocks, **options).play(results.append)
    return results[0].outputs


@pytest.mark.release
@pytest.mark.slow
def test_recorded_run_exposes_a_deadline_and_saves_without_secrets(graft, tmp_path):
    flow, file = tmp_path / "batch.toml", tmp_path / "mocks.json"
    flow.write_text(BATCH)
    assert graft("run", str(flow), "--count", "40", "--pin", "declared-value").code == 0
    flow.write_text(BATCH.replace("10m", "3s").replace("= 20", "= 2"))
    result = graft("sim", str(flow), "--from", "last", "--save-mocks", str(file), "--json")
    finding = json.loads(result.out.splitlines()[0])
    assert (result.code, finding["rule"], finding["status"]) == (1, "calm", "timed_out")
    assert "--from last" not in finding["again"]
    for command in (shlex.split(finding["again"])[1:], ["sim", str(flow), "--mocks", str(file)]):
        assert json.loads(graft(*command, "--json").out.splitlines()[0])["trace"] == finding["trace"]
    assert "-value" not in file.read_text()
    flow.write_text(BATCH)
    assert outputs(flow, file) == {"count": 40, "files": [f"v{number}" for number in range(1, 41)]}


def test_recorded_approval_keeps_its_form(graft, tmp_path):
    flow, file = tmp_path / "ask.toml", tmp_path / "mocks.json"
    flow.write_text(
        "[nodes.ask]\nwait = 'approval'\ntimeout = '1d'\nfields.n.type = 'int'\n[outputs]\nn = '${ ask.out.n }'"
    )
    graft("run", str(flow))
    assert "has not finished" in graft("sim", str(flow), "--from", "last").err
    assert graft("approve", "last", "--field", "n=77").code == 0
    assert graft("sim", str(flow), "--from", "last", "--save-mocks", str(file), "--seed", "0").code == 0
    assert json.loads(file.read_text())["steps"]["ask"]["result"] == outputs(flow, file) == {"n": 77}


SUM = """
name = "sum"
state.total = { type = "int", default = 0, reduce = "add" }
nodes.a = { for_each = [1, 2], run = "a", output = "json", returns = "int" }
outputs = { a = "${ a.out }", total = "${ state.total }" }
"""


def write(directory, text=SUM, **changes):
    mocks = {"version": 1, "flow": "sum", "params": {}, "steps": {"a[0]": {"result": 7, "state": {"total": 2}}}}
    (directory / "sum.toml").write_text(text)
    (directory / "mocks.json").write_text(json.dumps(mocks | changes))
    return directory / "sum.toml", directory / "mocks.json"


@pytest.mark.parametrize("tier", ["core", "full"])
def test_unrecorded_item_borrows_from_a_sibling(tmp_path, tier):
    assert outputs(*write(tmp_path), tier=tier) == {"a": [7, 7], "total": 4}


@pytest.mark.parametrize("tier", ["core", "full"])
@pytest.mark.slow
def test_result_beyond_the_inline_limit(tmp_path, tier):
    text = "nodes.a = { run = 'a', output = 'lines' }\nnodes.b = { for_each = 'a.out', value = '${ len(item) }' }\n"
    files = write(tmp_path, text + "outputs.b = '${ b.out }'", steps={"a": {"result": ["x" * 2_000_000] * 2}})
    assert outputs(*files, tier=tier) == {"b": [2_000_000] * 2}


def test_explicit_mock_wins_with_a_note(graft, tmp_path):
    flow, file = write(tmp_path, SUM + "sim.mock.a.returns = 3")
    assert outputs(flow, file)["a"] == [3, 3]
    assert "[sim] overrides the recording of a" in graft("sim", str(flow), "--mocks", str(file), "--seed", "0").err


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"flow": "other"}, "of the flow `other`"),
        ({"steps": {"a[0]": {"result": "x" * (4 << 20)}}}, "exceed 4 MiB"),
        ({"version": 2}, "not a valid mocks file"),
        ({"steps": {"a[0]": {"duration_ms": -1}}}, "duration_ms"),
        ({"steps": {"a[0]": {"result": "seven"}}}, "does not match its type"),
    ],
)
def test_unsuitable_mocks_are_rejected(tmp_path, changes, message):
    with pytest.raises(UsageError, match=message):
        outputs(*write(tmp_path, **changes))


@pytest.mark.parametrize(
    ("value", "masked"),
    [
        ({"apiKey": "x", "tokens": 9, "next_token": ""}, {"apiKey": "***", "tokens": 9, "next_token": ""}),
        ({"credentials": {"pin": 4711, "ids": ["a"]}}, {"credentials": {"pin": 1, "ids": ["***"]}}),
        ("postgres://ann:p@ss@db.test/x", "postgres://ann:***@db.test/x"),
        ("https://a.test/f?X-Amz-Signature=abc&page=2", "https://a.test/f?X-Amz-Signature=***&page=2"),
        ('{"password": "two words"}', '{"password": "***"}'),
        ("Bearer abcdefghij eyJa.b.c", "Bearer *** ***"),
        ({TAG: {"codec": "bytes", "data": "eA=="}}, {TAG: {"codec": "bytes"}}),
    ],
)
def test_undeclared_credentials_are_masked(value, masked):
    assert mask_credentials(value, str) == masked
