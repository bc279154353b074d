"""Secret resolution on the worker, missing secrets and redaction."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from graft.plan import DeclaredSecret
from graft.plan.actions import PythonAction, RunAction
from graft.worker.secrets import SecretResolver
from tests.support.attempts import Bench, const


async def test_from_the_environment_and_from_a_file(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEST_A", "alpha-secret")
    (bench.base / "b.txt").write_text("beta-secret\n")
    bench.secrets |= {"A": DeclaredSecret("A", "env", "TEST_A"), "B": DeclaredSecret("B", "file", "b.txt")}
    env = ("dict", (("const", "X"), ("var", "secrets.A")), (("const", "Y"), ("var", "secrets.B")))
    outcome = await bench.do(RunAction('printf "$X/$Y" | wc -c; echo "$X and $Y"; echo "$TEST_A" >&2', env=env))
    assert json.loads(outcome.value or b"").split()[0] == "24"
    *printed, warning = bench.log()
    assert "the result contains the value of a secret" in warning
    assert sorted(printed) == ["err ***", "out *** and ***", "out 24"]  # order across pipes is undefined
    (bench.base / "b.txt").write_text("a new secret, rotated\n")
    await bench.do(RunAction('echo "$Y"; exit 1', env=env))
    assert bench.log()[-1] == "out ***"


def test_secret_files_of_earlier_runs_are_forgotten(tmp_path: Path) -> None:
    resolver = SecretResolver()
    for number in range(100):
        (base := tmp_path / str(number)).mkdir()
        (base / "key").write_text(f"secret-{number}")
        assert resolver.resolve(DeclaredSecret("KEY", "file", "key"), base) == f"secret-{number}"
    assert len(resolver._files) <= 64


async def test_redacted_in_errors(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEST_A", "alpha-secret")
    bench.secrets["A"] = DeclaredSecret("A", "env", "TEST_A")
    outcome = await bench.run('echo "cannot log in with $TEST_A" >&2; exit 1')
    assert outcome.error is not None
    assert outcome.error.detail == "cannot log in with ***"


@pytest.mark.parametrize(
    ("secret", "reason"),
    [
        (
            DeclaredSecret("A", "env", "NO_SUCH_VARIABLE"),
            "the environment variable NO_SUCH_VARIABLE is not set where the step runs",
        ),
        (DeclaredSecret("A", "file", "none.txt"), "the file {base}/none.txt cannot be read: No such file or directory"),
        (DeclaredSecret("A", "file", "."), "the file {base} cannot be read: Is a directory"),
        (DeclaredSecret("A", "file", "binary"), "the file {base}/binary is not UTF-8 text"),
    ],
)
async def test_missing(bench: Bench, secret: DeclaredSecret, reason: str) -> None:
    (bench.base / "binary").write_bytes(b"\xff\xfe")
    bench.secrets["A"] = secret
    env = ("dict", (("const", "X"), ("var", "secrets.A")))
    outcome = await bench.do(RunAction("echo $X", env=env))
    assert outcome.error is not None
    assert (outcome.error.type, outcome.error.title) == ("expression", "the secret A is not available")
    assert outcome.error.detail == reason.format(base=bench.base)
    assert (await bench.run("true")).status == "succeeded", "a step that does not read it is not concerned"


async def test_python_steps_print_no_secrets(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEST_A", "alpha-secret")
    bench.secrets["A"] = DeclaredSecret("A", "env", "TEST_A")
    (bench.base / "leaky.py").write_text(
        "import os\ndef leak():\n    print('x', os.environ['TEST_A'])\n    raise ValueError(os.environ['TEST_A'])\n"
    )
    outcome = await bench.do(PythonAction("leaky:leak", const({})))
    assert outcome.error is not None
    assert outcome.error.title == "ValueError: ***"
    assert [line for line in bench.log() if "***" in line] == ["out x ***", "err ValueError: ***"]
