"""`graft audit` and `graft quota`."""

import json
from pathlib import Path

import trio

from graft.engine.commands import AppendAudit
from graft.engine.records import CHANGES, entry_key
from graft.member.embedded.engine import open_embedded
from graft.observability.audit import SIGNED_IN, AuditRecord
from graft.service.audit.trail import AuditTrail


async def write_log(deleted=None):
    encode = AuditTrail(print, "a", 0).encode
    records = tuple(encode(AuditRecord(SIGNED_IN, "é\nforged", identity=f"user{number}")) for number in range(1200))
    async with open_embedded(Path(".graft")) as engine:
        if deleted:
            engine.host.engine.state.write("keys", entry_key(CHANGES, deleted), None)
        await engine.host.propose(AppendAudit(CHANGES, records, 1100, "a", 1))


def test_listing_exporting_and_verifying(graft):
    trio.run(write_log)
    listed = graft("audit", "ls", "--json", "-n", "2000").out.splitlines()
    assert [json.loads(line)["seq"] for line in listed] == list(range(101, 1201))
    assert len(graft("audit", "ls", "--user", "user150").out.splitlines()) == 2
    assert [bool(graft("audit", "ls", "--chain", chain).out) for chain in ("changes", "traffic")] == [True, False]
    Path("all").write_bytes(graft("audit", "export").out.encode())
    Path("head").write_text(graft("audit", "export", "--checkpoint").out)
    for arguments in (("--checkpoint", "all"), ("all", "--checkpoint", "head")):
        assert graft("audit", "verify", *arguments).out == "verified 1100 entries against the checkpoint\n"
    Path("empty").touch()
    assert [graft("audit", "verify", *arguments, "empty").code for arguments in ((), ("--checkpoint",))] == [1, 2]
    trio.run(write_log, 700)
    result = graft("audit", "verify")
    assert (result.code, result.out) == (1, "changes: entry 700 is missing\n")


def test_quota_shows_the_usage(graft):
    Path("f.toml").write_text("graft = 1\nname = 'f'\n[nodes.a]\nvalue = 1")
    graft("run", "f.toml")
    assert "active runs  0 of unlimited" in graft("quota").out
    assert json.loads(graft("quota", "--json").out)["stored_bytes"] > 0
