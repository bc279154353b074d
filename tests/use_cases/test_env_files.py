"""Expansion in `.env` files. Except for a bare `$`, the expected values are those of Docker Compose."""

import pytest

from graft.errors import UsageError
from graft.use_cases.run_environment.env_files import read_env_files


@pytest.fixture
def read(tmp_path, monkeypatch):
    def read(text):
        (tmp_path / "first").write_text("T_FIRST=first\n")
        (tmp_path / ".env").write_text(f"T_HOST=db\nT_EMPTY=\n\nT_VALUE={text}\nT_LATER=x\n")
        return read_env_files([tmp_path / "first", tmp_path / ".env"], read.warnings.append)["T_VALUE"]

    monkeypatch.setenv("T_SHELL", "shell")
    read.warnings = []
    return read


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("${T_UNSET-work}/out", "work/out"),
        ("${T_EMPTY:-a}|${T_EMPTY-b}|${T_HOST:-c}", "a||db"),
        ("${T_HOST:+a}|${T_EMPTY:+b}|${T_EMPTY+c}|${T_UNSET+d}", "a||c|"),
        ("${T_HOST:?a}|${T_EMPTY?b}", "db|"),
        ("${T_UNSET:-${T_EMPTY:-$T_HOST}}", "db"),
        ("${T_HOST:-${T_UNSET:?unused}}", "db"),
        ('${T_UNSET:-{"a":1}}|${T_HOST:-{"a":1}}', '{"a":1}|db'),
        ("${T_UNSET:-a{b}", "a{b"),
        (r"'a\b' # \\", r"a\b"),
        (r'"\\\\host\\c\$"', r"\\host\c$"),
        ("postgres://$T_HOST/${T_FIRST}/${T_SHELL}", "postgres://db/first/shell"),
        ("$${T_HOST} $$T_HOST", "${T_HOST} $T_HOST"),
        (r'"\${T_HOST} \$T_HOST \\${T_HOST}\n"', "${T_HOST} $T_HOST \\db\n"),
        ("'${T_UNSET:?a} $T_HOST $$'", "${T_UNSET:?a} $T_HOST $$"),
        ("pa$word$T_LATER$T_HOSTS$1$(a)$", "pa$word$T_LATER$T_HOSTS$1$(a)$"),
    ],
)
def test_values_are_expanded(read, text, expected):
    assert read(text) == expected
    assert not read.warnings


@pytest.mark.parametrize(
    ("text", "expected", "fix"),
    [
        ("pa$$word", "pa$$word", "single quotes"),
        ("$T_SHELL/bin", "$T_SHELL/bin", "${T_SHELL}"),
        ("$T_FIRST", "$T_FIRST", "${T_FIRST}"),
        ("${T_HOST}/pa${word", "db/pa${word", "`${` is not closed"),
        ("${env:HOME}/${T_HOST}", "${env:HOME}/db", "single quotes"),
        (r"'a\\b'", r"a\b", "double quotes"),
        (r"'it\'s \\\\host'", r"it's \\host", "double quotes"),
        ("${T_UNSET}/bin", "/bin", "${T_UNSET:-}"),
    ],
)
def test_a_value_that_may_be_unintended_is_reported(read, text, expected, fix):
    assert read(text) == expected
    (warning,) = read.warnings
    assert ".env:4: " in warning
    assert fix in warning


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("${T_UNSET:?ask the DBA}", "T_UNSET is not set: ask the DBA"),
        ("${T_EMPTY:?}", "T_EMPTY is empty"),
        ("${T_UNSET?${T_SHELL}}", "T_UNSET is not set: ${T_SHELL}"),
        ("${hunter2:=hunter2}", "unsupported form `${NAME:=...}`"),
        ("${T_HOST##hunter2}", "unsupported form `${NAME##...}`"),
        ("${T_HOST:1:2}", "unsupported form `${NAME:...}`"),
        ("${#hunter2}", "unsupported form `${#...}`"),
        ("${}", "unsupported form `${...}`"),
        pytest.param("${T_UNSET:-" * 1100 + "}" * 1100, "`${...}` is nested too deeply", id="deep"),
    ],
)
def test_errors_name_the_line_and_the_form_but_no_value(read, text, message):
    with pytest.raises(UsageError) as raised:
        read(f"hunter2{text}")
    assert raised.value.message.endswith(f".env:4: {message}")
    assert "hunter2" not in f"{raised.value.message} {raised.value.hint}"


def test_the_environment_overrides_a_definition_and_its_requirements(tmp_path, monkeypatch):
    monkeypatch.setenv("T_A", "$T_A${")
    (tmp_path / ".env").write_text("T_A=${T_UNSET:?}\nt-b.c=$T_A\nT_C=${t-b.c}")
    assert read_env_files([tmp_path / ".env"]) == {"t-b.c": "$T_A${", "T_C": "$T_A${"}
