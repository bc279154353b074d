import json
import shutil
from pathlib import Path

import pytest

from tests.support.terminals import graft_process

pytestmark = pytest.mark.slow
EXAMPLE = Path(__file__).parents[2] / "examples/expenses"


@pytest.mark.release
def test_an_approved_claim_is_paid_and_a_rejected_one_is_released(tmp_path):
    shutil.copy(EXAMPLE / "claims.py", tmp_path)
    for name in ("ada", "bob"):
        claim = json.dumps({"employee": name, "cents": 42})
        assert graft_process("run", "claims.py", "--claim", claim, "--id", name, cwd=tmp_path)[0] == 3
    assert graft_process("approve", "ada", cwd=tmp_path)[0] == 0
    assert graft_process("reject", "bob", cwd=tmp_path)[0] == 1
    ledger = [line.rpartition(" ")[0] for line in (tmp_path / "out/ledger").read_text().splitlines()]
    assert ledger == ["reserved ada 42", "reserved bob 42", "paid ada 42", "released bob 42"]
