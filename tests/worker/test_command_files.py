"""The search for the files that a command names."""

import os

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from graft.plan.actions import RunAction
from graft.worker.cache.command_files import CommandFiles

TOKENS = [
    *" \n;|&()<>'\"`\\$*[{},=#\0",
    " ",
    "$(",
    "${",
    "<<",
    "$x",
    "x=",
    "cd ",
    "sh ",
    " -c ",
    "python3 ",
    " -m ",
    "s.sh",
    "a/",
]


@settings(derandomize=True, max_examples=300, deadline=None, suppress_health_check=list(HealthCheck))
@given(st.lists(st.sampled_from(TOKENS), min_size=5, max_size=30).map("".join))
def test_malformed_text_does_not_hide_an_earlier_script(tmp_path, text):
    (tmp_path / "s.sh").write_text(f"sh s.sh\n{text}")
    references = CommandFiles(RunAction(f"sh s.sh\n{text}"), {}, tmp_path, {}).references
    assert str(tmp_path / "s.sh") in {file for reference in references for file in reference.files()}


def named_files(command, base, **environment):
    for name in ("d/a", "d/b", "d/1", "d/2", "e/f/a"):
        (base / name).parent.mkdir(parents=True, exist_ok=True)
        (base / name).touch()
    references = CommandFiles(RunAction(command), {}, base, environment).references
    return {os.path.relpath(file, base) for reference in references for file in reference.files()}


@pytest.mark.parametrize(
    ("command", "file"),
    [
        ("if c; then x=a; else x=b; fi; cat d/$x", "d/a"),
        ("x=a; if c; then x=b; else cat d/$x; fi", "d/a"),
        ("if c; then x=b; fi; cat d/${x:-a}", "d/a"),
        ("if c; then x=e/f; else x=d; fi; grep -r word $x", "e/f/a"),
        ("if c; then x=e/f; else x=d; fi; cd $x; cat a", "e/f/a"),
        ("case $1 in one) x=a;; *) x=b;; esac; cat d/$x", "d/a"),
        ("x=a; c && x=b; cat d/$x", "d/a"),
        ("c && x=a || x=b; cat d/$x", "d/a"),
        ("x=a; (x=b); cat d/$x", "d/a"),
        ("x=a; x=b c; cat d/$x", "d/a"),
        ("x=a; f() { cat d/$x; }; x=b; f", "d/b"),
        ("x=1; while c; do cat d/$x; x=$((x + 1)); done", "d/2"),
        ("x=1; while cat d/$x; do x=2; done", "d/2"),
        ("x=1; while c; do cat d/$x; ((x++)); done", "d/2"),
        ("x=a; read x; cat d/$x", "d/b"),
        ("x=a; . ./settings.sh; cat d/$x", "d/b"),
        ('all="a b"; for x in $all; do cat d/$x; done', "d/b"),
        ('all="d e"; grep -r word $all', "e/f/a"),
        ("cat d/[[:digit:]]", "d/1"),
        ("cat d/[^a]", "d/b"),
    ],
)
def test_a_word_with_several_possible_values_hides_no_file(tmp_path, command, file):
    (tmp_path / "settings.sh").write_text("x=b")
    assert file in named_files(command, tmp_path)


@pytest.mark.parametrize(
    "command",
    [
        "x=a; cat d/$x; x=b; cat d/$x",
        "x=a; if c; then cat d/$x; fi; x=b; cat d/$x",
        "if c; then x=a; cat d/$x; else x=b; cat d/$x; fi",
        "c && x=a && cat d/$x d/b",
        "for x in a b; do y=$x; cat d/$y; done",
        "for x in a; do cat d/$x; done; for x in b; do cat d/$x; done",
        'x="in e"; notify "$x" d/a d/b',
        "awk -F '[[:space:]]*' 1 d/a d/b",
        "cd link; cd ..; cat d/a d/b",
    ],
)
def test_a_word_with_one_possible_value_adds_no_file(tmp_path, command):
    (tmp_path / "link").symlink_to("e/f")
    (tmp_path / "unrelated").touch()
    (tmp_path / "e/d").mkdir(parents=True)
    (tmp_path / "e/d/a").touch()
    assert named_files(command, tmp_path) == {"d/a", "d/b"}


def test_an_inherited_variable_that_may_be_overridden_counts(tmp_path):
    command = CommandFiles(RunAction("if c; then STAGE=dev; fi; echo $STAGE"), {}, tmp_path, {"STAGE": "ci"})
    assert command.inherited_variables() == {"STAGE"}


@pytest.mark.parametrize(
    ("command", "is_guess"), [("cat d/$1", True), ("cat d/$1 d/*", False), ("cat d/* d/$1", False)]
)
def test_a_pattern_is_a_guess_unless_the_command_has_it_literally(tmp_path, command, is_guess):
    references = CommandFiles(RunAction(command), {}, tmp_path, {}).references
    assert [reference.is_guess for reference in references if reference.pattern] == [is_guess]


@pytest.mark.parametrize("directory", ["/", "/tmp", "$HOME/$1", "/usr/lib", "/var/tmp", "/home/other", "$HOME"])
def test_top_level_system_and_home_directories_do_not_count(tmp_path, directory):
    command = CommandFiles(RunAction(f"df {directory}"), {}, tmp_path / "project", {"HOME": str(tmp_path)})
    assert not any(reference.includes_directories for reference in command.references)
