from __future__ import annotations

import pytest

from graft.engine.driver.state.reason_formatting import display_reason, plain_reason


@pytest.mark.parametrize(
    ("logged", "message"),
    [
        ("a step failed: exit.3: the command exited with 3", "a step failed: exit.3: the command exited with 3"),
        ("a step failed: a step failed: a step failed: exit.3: x", "a step failed: exit.3: x"),
        ("python.KeyError: KeyError: 7", "python.KeyError: 7"),
        ("a step failed: a step failed: python.KeyError: KeyError: 7", "a step failed: python.KeyError: 7"),
        ("python.KeyError: KeyErrors: 7", "python.KeyError: KeyErrors: 7"),
        ("", ""),
    ],
)
def test_repeated_prefixes_are_collapsed(logged: str, message: str) -> None:
    assert plain_reason(logged) == message


@pytest.mark.parametrize(
    ("stored", "read"),
    [
        ("gave up after 1 attempts: exit.1", "gave up after 1 attempt: exit.1"),
        ("gave up after 11 attempts: exit.1", "gave up after 11 attempts: exit.1"),
        ("run r has the key `f`, and 1 wait for it already", "run r has the key `f`, and 1 waits for it already"),
        ("run r has the key `f`, and 21 wait for it already", "run r has the key `f`, and 21 wait for it already"),
    ],
)
def test_count_of_one_is_singular(stored: str, read: str) -> None:
    assert plain_reason(stored) == read


@pytest.mark.parametrize(
    ("stored", "displayed"),
    [
        ("a step failed: timeout: total_timeout was over", "a step failed: timeout: total_timeout expired"),
        ("waits for its turn: the key `f` is taken", "waiting: the concurrency key `f` is taken"),
        ("approval: Read by a person?", "approval: Read by a person?"),
        ("exit.1: no such file", "exit.1: no such file"),
    ],
)
def test_stored_phrases_are_reworded_for_display(stored, displayed):
    assert display_reason(stored) == displayed


@pytest.mark.parametrize("prefix", ["python.ValueError: ", "a step failed: failed: ", "cancelled by ann: "])
def test_user_text_is_not_reworded(prefix):
    assert display_reason(f"{prefix}not asked for") == f"{prefix}not asked for"
