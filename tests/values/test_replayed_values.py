"""A generated value or exception is the same live and on replay in another process, or it is reported."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.forking import forked
from tests.support.matrices import sizes

ROOT = Path(__file__).parents[2]
REFUSAL = re.compile(r"[a-z]+_(add_required|remove|rename) (no longer has|requires) the (field|member) `\w+`")


def run_role(role, hash_seed, count, file):
    command = [sys.executable, "-m", "tests.values.generated_values", role, "0", str(count), file]
    subprocess.run(forked(command), cwd=ROOT, env=os.environ | {"PYTHONHASHSEED": str(hash_seed)}, check=True)
    return json.loads(Path(f"{file}.{role}").read_text())


@pytest.mark.slow
@sizes("count", 50, 1000)
def test_generated_values_and_exceptions_replay_unchanged(tmp_path, count):
    roles = ("live", "replay", "upgraded")
    results = [run_role(role, number + 1, count, tmp_path / "cases") for number, role in enumerate(roles)]
    refusals = 0
    for seed, (live, replay, upgraded) in enumerate(zip(*results, strict=True)):
        assert live["unordered"] == live["original"], seed
        assert (replay["ordered"], replay["argument"]) == (live["ordered"], live["argument"]), seed
        assert live["is_exception"] or live["argument"] == live["stored"], seed
        assert live["has_methods"] or not live["warnings"], seed
        assert live["warnings"] or "describe" not in json.dumps(live["stored"]), seed
        if "refusal" in upgraded:
            assert REFUSAL.search(upgraded["refusal"]), seed
            assert not live["is_upgradable"], seed
            refusals += 1
        else:
            assert upgraded["ordered"] == live["ordered"], seed
    assert 0 < refusals < count / 2
