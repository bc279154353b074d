"""`.graftignore` selects the files that git would."""

import os
import random
import shutil
import subprocess
from pathlib import Path

import pytest

from graft.api.bundle_contents import collect_files
from graft.errors import UsageError
from graft_dsl import compile_text

NAMES = ("a", "b", "sql")
FILES = ("a.sql", "b1", " c", "d ", "#e", "!f", "[g]")
PARTS = (*NAMES, *NAMES, "*", "*", "**", "**", "?", "*.sql", "a*", "s**l", "[ab]", "[!a]*", "[^b]", "[a-c]?")
RARE_PARTS = (" c", "d\\ ", "d ", "#e", "\\#e", "\\!f", "\\[g]", "b[[:digit:]]", "[[:alpha:]]", "***", "\\a", "")
PLAN = compile_text('name = "f"\n[nodes.a]\nrun = "true"\n', filename="flow.toml", base=Path("/")).plan


def create(root, *names):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()


def bundled(root):
    return {file.path for file in collect_files(root, PLAN).files if (root / file.path).is_file()}


def random_rules(rng):
    def pattern():
        parts = [rng.choice(RARE_PARTS if rng.random() < 0.15 else PARTS) for _ in range(rng.choice((1, 1, 2, 3)))]
        return "!" * (rng.random() < 0.5) + "/" * (rng.random() < 0.2) + "/".join(parts) + "/" * (rng.random() < 0.3)

    lines = [rng.choice(("*", "/*", "# comment", "")), *(pattern() for _ in range(rng.randint(1, 6)))]
    return (rng.choice(("", "\ufeff")) + rng.choice(("\n", "\r\n")).join(lines)).encode()


@pytest.mark.skipif(shutil.which("git") is None, reason="needs git")
@pytest.mark.parametrize("rounds", [60, pytest.param(2000, marks=pytest.mark.release)])
def test_random_rules_agree_with_git(tmp_path, rounds):
    rng = random.Random(rounds)
    directories = ("", "a/", "sql/", "a/a/", "a/sql/", "sql/a/", "a/sql/a/")
    create(tmp_path, *(directory + name for directory in directories for name in ("b", *rng.sample(FILES, 4))))
    variables = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
    subprocess.run(["git", "init", "-q", tmp_path], env=variables, check=True)
    command = ["git", "ls-files", "-z", "--others", "--exclude-per-directory=.graftignore"]
    for _ in range(rounds):
        rules = {".graftignore": random_rules(rng), "a/.graftignore": random_rules(rng) * (rng.random() < 0.3)}
        for name, content in rules.items():
            (tmp_path / name).write_bytes(content)
        listed = subprocess.check_output(command, cwd=tmp_path, env=variables, text=True).split("\0")
        assert bundled(tmp_path) - set(rules) == set(listed) - {"", *rules}, rules


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ("*\n!flow.toml\n!sql/\n!sql/*\n", {"flow.toml", "sql/a.sql"}),
        ("*\n!*/\n!*.sql\n", {"sql/a.sql"}),
        ("/*\n!/sql\n!*.pem\n", {"sql/a.sql", "sql/ca.pem"}),
        ("*.csv\n!sql/*\n", {"flow.toml", "sql/a.sql", "sql/ca.pem", "sql/.env"}),
    ],
)
def test_an_allow_list_does_not_bring_back_secrets_or_clutter(tmp_path, rules, expected):
    create(tmp_path, "flow.toml", "big.csv", "sql/a.sql", "sql/.env", "sql/ca.pem", ".venv/x.sql")
    (tmp_path / ".graftignore").write_text(rules)
    assert bundled(tmp_path) == expected


@pytest.mark.parametrize(
    ("content", "message"),
    [("a\n".encode("utf-16"), "not UTF-8"), ("a\n".encode("utf-16-le"), "not UTF-8"), (b"a\nb\\", r":2: .*`b\\`")],
)
def test_unusable_rules_are_rejected(tmp_path, content, message):
    (tmp_path / ".graftignore").write_bytes(content)
    with pytest.raises(UsageError, match=message):
        bundled(tmp_path)
