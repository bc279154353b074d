"""The audit chains, and the detection of tampering."""

import json

import pytest

from graft.engine.commands import AppendAudit, SetQuota, StartRun, decode_command, encode_command
from graft.engine.records import CHANGES, DENIALS, TRAFFIC, canonical_json, entry_hash
from graft.use_cases.cluster.audit import Head, Verifier, parse_checkpoint
from graft_dsl import compile_text
from tests.simulators.engine.harness import EngineHarness


def batch(texts, number=1, capacity=100, sender="a"):
    return AppendAudit(CHANGES, tuple(canonical_json({"text": text}) for text in texts), capacity, sender, number)


def export(*commands):
    harness = EngineHarness()
    for command in commands:
        harness.apply(command)
        harness.reload()
    heads = {name: Head(head.last, head.last_hash) for name, head in harness.engine.state.audit_chains.items()}
    checkpoint = canonical_json({"checkpoint": heads | {DENIALS: Head()}})
    return [*(row for (table, _), row in sorted(harness.stored.items()) if table == "keys"), checkpoint]


def problems(lines, earlier=None):
    verifier = Verifier(earlier and parse_checkpoint(earlier[-1]))
    for line in lines:
        verifier.add(line)
    return verifier.finish()


def test_the_commands_round_trip():
    starts = StartRun("r", "", b"", started_by="ann"), StartRun("r", "", b"", audit=(b"{}", 1))
    for command in (batch("a"), SetQuota("team", 1), *starts):
        assert decode_command(encode_command(command)) == command


def test_a_batch_that_is_delivered_again_is_ignored():
    assert export(batch("a"), batch("b", 2), batch("c", sender="z"), batch("a"), batch("b", 2)) == export(batch("abc"))


@pytest.mark.parametrize("capacity", [3, 100])
def test_every_edit_deletion_and_swap_is_detected(capacity):
    lines = export(batch("abcdé", capacity=capacity))
    assert (len(lines), problems(lines)) == (min(5, capacity) + 1, [])
    for at, line in enumerate(lines[:-1]):
        forged = {key: value for key, value in json.loads(line).items() if key != "hash"} | {"text": "x"}
        rehashed = canonical_json(forged | {"hash": entry_hash(forged)})
        for edit in (
            [],
            [line, line],
            [rehashed],
            [line.replace(b"text", b"test")],
            [b'{"text":1,' + line[1:]],
            [b"\xff"],
        ):
            assert problems([*lines[:at], *edit, *lines[at + 1 :]])
        assert problems(lines[: at + 1])
    assert problems([lines[1], lines[0], *lines[2:]])


@pytest.mark.parametrize(("is_traffic", "chain"), [(False, CHANGES), (True, TRAFFIC)])
def test_a_start_names_its_chain(is_traffic, chain):
    harness = EngineHarness()
    harness.start(compile_text("graft = 1\nname = 'f'\nnodes.go.wait = 'signal'").plan)
    record = b'{"text":"Start"}'
    start = StartRun(
        "audited", harness.engine.state.runs[1].plan, b"{}", audit=(record, 2), is_audit_traffic=is_traffic
    )
    harness.apply(start)
    harness.reload()
    entries = [json.loads(row) for (table, _), row in harness.stored.items() if table == "keys" and b'"chain"' in row]
    assert [entry["chain"] for entry in entries if entry["text"] == "Start"] == [chain]
    assert len(entries) == (2 if is_traffic else 1)


def test_a_checkpoint_from_before_a_chain_existed_still_verifies():
    earlier = export(batch("ab"))
    lines = export(batch("abc"), AppendAudit(TRAFFIC, (b"{}", b"{}"), 100, "a", 2))
    assert problems(lines, earlier) == []
    assert problems([*lines[:-3], *lines[-2:]], earlier) == ["traffic: entry 1 is missing"]
    heads = parse_checkpoint(lines[-1])
    without_traffic = canonical_json({"checkpoint": {chain: heads[chain] for chain in (CHANGES, DENIALS)}})
    assert problems([*lines[:-1], without_traffic]) == ["traffic: entry 2 is not the recorded end of the chain"]
    assert problems([*lines[:-3], without_traffic], lines) == ["traffic: entries 1 to 2 are missing"]


def test_a_checkpoint_detects_truncation_and_rewriting():
    earlier = export(batch("abc", capacity=4))

    def check(texts):
        return problems(export(batch(texts, capacity=4)), earlier)

    assert check("abc") == check("abcdefg") == []
    assert check("a") == ["changes: entries 2 to 3 are missing"]
    assert check("xbcd") == check("xbcdefg") == ["changes: the entries up to 3 differ from the checkpoint"]
    assert check("abcdefgh") == ["changes: cannot be compared with the checkpoint: the entries before 5 expired"]
