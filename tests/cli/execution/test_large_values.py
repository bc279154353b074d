"""Values above the inline limit, from the command line."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from graft.engine.driver.state import spilled_values
from graft.plan.spilled import spill
from graft.storage.blobs import BlobDirectory
from tests.support.large_flows import FLOW, ROWS, has_outputs, write_flow

TEXT = """text = { run = "head -c %d /dev/zero | tr '\\\\0' x" }"""


def outputs(result):
    assert result.code == 0, result.err[-2000:]
    return json.loads(result.out)


def blobs():
    return BlobDirectory(Path(".graft/files")).hashes()


@pytest.mark.slow
def test_large_values_through_the_life_of_a_run(graft, tmp_path):
    write_flow(tmp_path, 'run = "test -e fixed"')
    failed = graft("run", "flow.toml", "--id", "r")
    assert failed.code == 1, failed.err
    Path("fixed").touch()
    assert has_outputs(outputs(graft("retry", "r")))
    assert '"<list of 4 items, 1.5 MiB>"' in graft("show", "r").out
    assert len(graft("show", "r", "sizes").out + graft("show", "r", "grown").out) < 3000
    assert (json.loads(graft("show", "r", "rows", "--json").out)["result"] == ROWS) is True
    Path("flow.toml").write_text(FLOW % 'run = "true"')
    assert has_outputs(outputs(graft("upgrade", "r", "--to", "flow.toml")))
    assert has_outputs(outputs(graft("run", "flow.toml", "--id", "reused", "--from", "sizes")))
    assert has_outputs(outputs(graft("run", "flow.toml", "--id", "cached")))
    assert "taken from r/rows" in graft("show", "cached", "rows").out
    assert graft("rm", "r", "reused").code == 0
    assert graft("backup", "backup").code == graft("restore", "backup", "restored").code == 0
    assert has_outputs(outputs(graft("retry", "cached", "--from", "gate", "--data", "restored")))
    replayed = graft("replay", "cached")
    assert replayed.code == 0, replayed.err[-2000:]
    assert graft("rm", "cached").code == 0
    assert len(blobs()) == 1, "the cached result"


@pytest.mark.release
def test_undos_hooks_and_params(graft, write):
    write("params.json", json.dumps({"text": "p" * 9_000_000}))
    write(
        "flow.toml",
        f"""
        params.text.type = "string"
        on.failure = {{ run = "wc -c > hooked", stdin = "${{ params.text }}" }}
        [nodes]
        {TEXT % 2_000_000}
        book = {{ needs = ["text"], run = "true", undo = {{ run = "wc -c > undone", stdin = "${{ text.out }}" }} }}
        verify = {{ needs = ["book"], run = "test ! -e broken" }}
        """,
    )
    started = graft("run", "flow.toml", "--id", "r", "--params-file", "params.json")
    assert started.code == 0, started.err[-2000:]
    replayed = graft("replay", "r")
    assert replayed.code == 0, replayed.err[-2000:]
    Path("broken").touch()
    assert graft("retry", "r", "--from", "verify").code == 1
    assert [int(Path(name).read_text()) for name in ("undone", "hooked")] == [2_000_000, 9_000_000]


def test_the_leader_passes_on_what_it_may_not_read(graft, write, monkeypatch):
    monkeypatch.setattr(spilled_values, "MAX_EVALUATED_BYTES", 1 << 20)
    flow = f'outputs.all = "${{ copy.out }}"\n[nodes]\n{TEXT % 2_000_000}\ncopy.value = "${{ %s }}"'
    assert len(outputs(graft("run", str(write("flow.toml", flow % "[text.out]"))))["all"][0]) == 2_000_000
    result = graft("run", str(write("flow.toml", flow % "len(text.out)")))
    assert result.code == 1
    assert "an expression outside a task can read at most 1" in result.err


def test_secrets_are_redacted_and_lookalikes_stay_data(graft, write):
    lookalike = spill(b'"x"', lambda data: "0" * 64).decode()
    write("lookalike.json", lookalike)
    write(
        "flow.toml",
        f"""
        params.token = {{ type = "string", secret = true }}
        outputs = {{ same = "${{ read.out }}" }}
        [nodes]
        {TEXT % 2_000_000}
        joined.value = "${{ text.out + params.token }}"
        echoed = {{ run = "cat", stdin = "${{ params.token + text.out }}" }}
        read = {{ run = "cat lookalike.json", output = "json" }}
        """,
    )
    assert outputs(graft("run", "flow.toml", "--token", "hunter2hunter2"))["same"] == json.loads(lookalike)
    assert [b"hunter2" in Path(".graft/files", name).read_bytes() for name in blobs()] == [False] * 3


def test_a_lost_value_is_an_error_and_can_be_recomputed(graft, write):
    write("flow.toml", f'outputs.n = "${{ n.out }}"\n[nodes]\n{TEXT % 2_000_000}\nn.value = "${{ len(text.out) }}"')
    graft("run", "flow.toml", "--id", "r")
    Path(".graft/files", *blobs()).unlink()
    assert "a large value cannot be read" in graft("retry", "r", "--from", "n").err
    assert outputs(graft("retry", "r", "--from", "text")) == {"n": 2_000_000}
