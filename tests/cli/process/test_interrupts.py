"""Ctrl-C in each phase of a command. These tests call the handler directly; `test_process.py` sends real signals."""

from __future__ import annotations

import signal

import pytest
import trio

from graft.cli.session import run_in_loop
from graft.use_cases.connections.interrupts import BOUNCE_SECONDS, Interrupts


class Bench:
    """An `Interrupts` harness with a fake clock that records exits instead of exiting."""

    def __init__(self) -> None:
        self.seconds = 0.0
        self.calls: list[str] = []
        self.interrupts = Interrupts(leave=lambda code: self.calls.append(f"left {code}"), now=lambda: self.seconds)

    def press(self, number: int = signal.SIGINT) -> None:
        self.seconds += 1
        self.interrupts.handle(number, None)

    def listen(self) -> None:
        self.interrupts.listen(lambda: self.calls.append("cancel"), lambda: self.calls.append("stop"))


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> Bench:
    made = Bench()
    monkeypatch.setattr("signal.setitimer", lambda which, seconds: made.calls.append(f"timer {seconds}"))
    return made


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signals_before_event_loop_raise_then_exit(bench: Bench, number: int) -> None:
    with pytest.raises(KeyboardInterrupt):
        bench.press(number)
    bench.press(number)
    assert bench.calls == ["left 130"]


def test_signals_in_event_loop_cancel_then_stop_then_exit(bench: Bench) -> None:
    bench.listen()
    bench.press()
    assert bench.calls == ["cancel"]
    bench.press(signal.SIGTERM)
    assert bench.calls == ["cancel", "timer 1.0", "stop"]
    bench.press()
    assert bench.calls[3:] == ["left 130"]


def test_stop_timeout_forces_exit(bench: Bench) -> None:
    bench.listen()
    bench.press()
    bench.press()
    bench.interrupts.handle(signal.SIGALRM, None)
    assert bench.calls[-1] == "left 130"


def test_alarm_set_by_step_is_ignored(bench: Bench) -> None:
    bench.listen()
    bench.interrupts.handle(signal.SIGALRM, None)
    bench.press()
    bench.interrupts.handle(signal.SIGALRM, None)
    assert bench.calls == ["cancel"]


def test_forwarded_signal_counts_once(bench: Bench) -> None:
    bench.listen()
    bench.press()
    bench.seconds += BOUNCE_SECONDS / 2
    bench.interrupts.handle(signal.SIGINT, None)
    assert bench.calls == ["cancel"]


def test_first_signal_cancels_command_before_run_is_followed(bench: Bench) -> None:
    """Use cancellation, because an exception could be raised inside the event loop's internals."""
    cleaned = []

    async def main() -> int:
        try:
            bench.press()
            await trio.sleep_forever()
        finally:
            cleaned.append(True)
        return 0

    with pytest.raises(KeyboardInterrupt):
        run_in_loop(main, bench.interrupts)
    assert cleaned


def test_keyboard_interrupt_includes_note(bench: Bench) -> None:
    bench.interrupts.note = "there is nothing to resume"
    with pytest.raises(KeyboardInterrupt, match="nothing to resume"):
        bench.press()


def test_signal_handlers_are_restored() -> None:
    before = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGALRM)]
    with Interrupts():
        assert signal.getsignal(signal.SIGTERM) not in before
    assert [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGALRM)] == before
