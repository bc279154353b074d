"""Step logs: format, limits, reading, following and redaction."""

from __future__ import annotations

import itertools
import os
import resource
import signal
import threading
from pathlib import Path
from urllib.parse import unquote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from graft.worker.logs.redaction import RedactedStream, Redactor
from graft.worker.logs.store import MAX_PARTIAL, LogStore, StepLog, parse_line, safe_name
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

PREFIX = "2024-02-29T12:00:00.250Z"


def store(directory: Path, **settings: int) -> LogStore:
    return LogStore(directory, wall=lambda: 1709208000.25, **settings)


def written(directory: Path, *chunks: tuple[str, bytes], redactor: Redactor | None = None, **settings: int) -> str:
    logs = store(directory, **settings)
    log = logs.open_writer("r1", "step", 1, redactor)
    for stream, data in chunks:
        log.write(stream, data)
    log.close()
    file = logs.file("r1", "step")
    return file.read_bytes().decode(errors="surrogateescape") if file.exists() else ""


def test_format(tmp_path: Path) -> None:
    text = written(tmp_path, ("out", b"a\nb"), ("err", b"oh\n"), ("out", b"c\n\nlast"))
    assert text.splitlines() == [
        f"{PREFIX} 1 out a",
        f"{PREFIX} 1 err oh",
        f"{PREFIX} 1 out bc",
        f"{PREFIX} 1 out ",
        f"{PREFIX} 1 out last",
    ]


def test_nothing_written_means_no_file(tmp_path: Path) -> None:
    assert written(tmp_path, ("out", b"")) == ""
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("character", ["a", "é", "€", "😀"])
@pytest.mark.parametrize("shift", range(4))
def test_long_line_is_split_at_character_boundaries(tmp_path: Path, character: str, shift: int) -> None:
    text = "a" * shift + character * MAX_PARTIAL
    data = text.encode()
    written(tmp_path, *(("out", data[at : at + 8191]) for at in range(0, len(data), 8191)))
    lines = list(store(tmp_path).read("r1", "step"))
    assert len(lines) > 1 or character == "a"
    assert "".join(line.text for line in lines) == text


def test_long_binary_line_loses_no_bytes(tmp_path: Path) -> None:
    written(tmp_path, ("out", b"\x80" * MAX_PARTIAL + b"\xff"))
    assert sum(len(line.text) for line in store(tmp_path).read("r1", "step")) == MAX_PARTIAL + 1


def test_long_line_is_split_into_chunks(tmp_path: Path) -> None:
    chunk = b"x" * (MAX_PARTIAL - 1)
    written(tmp_path, ("out", chunk), ("out", chunk), ("out", b"end\nnext\n"))
    lines = list(store(tmp_path).read("r1", "step"))
    assert [(len(line.text), line.continues) for line in lines] == [(2 * len(chunk), False), (3, True), (4, False)]


def test_the_file_is_bounded_over_all_attempts(tmp_path: Path) -> None:
    text = written(tmp_path, ("out", b"0123456789\n" * 100), ("out", b"more\n"), max_bytes=200)
    assert text.splitlines() == [
        *[f"{PREFIX} 1 out 0123456789"] * 4,
        f"{PREFIX} 1 graft the log of this step has reached 200 bytes; further output is discarded",
    ]
    assert written(tmp_path, ("out", b"again\n"), max_bytes=200) == text


def test_unwritable_log_does_not_raise(tmp_path: Path) -> None:
    (tmp_path / "r1").write_text("a file where the directory should be")
    log = store(tmp_path).open_writer("r1", "step", 1)
    log.note("hello")
    log.close()
    StepLog(None, 1).note("nobody listens")


def test_a_log_on_a_full_disk_ends_with_the_reason(tmp_path: Path) -> None:
    """Otherwise the log would stop mid-line with no sign of truncation."""
    log = store(tmp_path).open_writer("r1", "step", 1)
    log.write("out", b"0123456789\n" * 20)
    limit = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1000, limit[1]))
    try:
        log.write("out", b"0123456789\n" * 20)
        log.write("out", b"more\n")
        log.close()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limit)
    *lines, last = [line.text for line in store(tmp_path).read("r1", "step")]
    assert set(lines) == {"0123456789"}
    assert last == "no space left on the disk; further output is discarded"


def test_merged_by_time(tmp_path: Path) -> None:
    ticks = itertools.count(1709208000)
    logs = LogStore(tmp_path, wall=lambda: next(ticks))
    first, second = logs.open_writer("r1", "pick[0]/pack", 1), logs.open_writer("r1", "b", 2)
    for number in range(3):
        first.note(f"a{number}")
        second.note(f"b{number}")
    first.close()
    second.close()
    assert [line.text for line in logs.read("r1")] == ["a0", "b0", "a1", "b1", "a2", "b2"]
    assert logs.paths("r1") == ["b", "pick[0]/pack"]
    assert [(line.path, line.attempt, line.stream) for line in logs.read("r1", "b")] == [("b", 2, "graft")] * 3
    assert list(logs.read("r2")) == []
    assert list(logs.read("r1", "zzz")) == []
    assert logs.run_ids() == ["r1"]
    logs.set_aside("r1")
    logs.set_aside("r2")  # has no logs
    assert logs.paths("r1") == logs.run_ids() == []
    assert [*tmp_path.iterdir()]
    logs.clear_aside()
    assert [*tmp_path.iterdir()] == []


def test_a_run_may_have_more_logs_than_a_process_can_open(tmp_path: Path) -> None:
    """Regression test: `graft logs` failed with "Too many open files" on a wide map."""
    logs, lines = store(tmp_path), [f"{number:100}" for number in range(200)]  # several blocks
    for step in range(20):
        log = logs.open_writer("r1", f"each[{step}]", 1)
        log.write("out", "\n".join(lines).encode())
        log.close()
    before, reader = len(os.listdir("/dev/fd")), logs.read("r1")
    first = next(reader)
    assert len(os.listdir("/dev/fd")) <= before
    assert [line.text for line in (first, *reader) if line.path == "each[7]"] == lines


def test_follow(tmp_path: Path) -> None:
    logs = store(tmp_path)
    follower = logs.follow("r1")
    assert follower.poll() == []
    log = logs.open_writer("r1", "a", 1)
    log.write("out", b"one\ntw")
    assert [line.text for line in follower.poll()] == ["one"]
    assert follower.poll() == []
    log.write("out", b"o\n")
    other = logs.open_writer("r1", "b", 1)
    other.note("new step")
    assert [(line.path, line.text) for line in follower.poll()] == [("a", "two"), ("b", "new step")]
    log.close()
    other.close()


def test_follower_reads_a_line_longer_than_the_poll_limit(tmp_path: Path) -> None:
    logs = store(tmp_path)
    log = logs.open_writer("run", "a", 1)
    log.write("out", b"x" * 1000 + b"\nshort\n")
    follower = logs.follow("run")
    texts = [line.text for _ in range(3) for line in follower.poll(100)]
    assert texts == ["x" * 1000, "short"]
    log.close()


def test_concurrent_writes(tmp_path: Path) -> None:
    log = store(tmp_path).open_writer("r1", "step", 1)

    def note_many() -> None:
        for _ in range(200):
            log.note("x" * 100)

    threads = [threading.Thread(target=note_many) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    log.close()
    assert [line.text for line in store(tmp_path).read("r1", "step")] == ["x" * 100] * 800


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_fork_during_a_write_can_log(tmp_path: Path) -> None:
    home, is_writing, may_go_on = os.getpid(), threading.Event(), threading.Event()

    def wall() -> float:  # called during a write
        if os.getpid() == home:
            is_writing.set()
            may_go_on.wait()
        return 0.0

    log = LogStore(tmp_path, wall=wall).open_writer("r1", "step", 1)
    thread = threading.Thread(target=log.write, args=("out", b"parent\n"))
    thread.start()
    is_writing.wait()
    fork = os.fork()
    if fork == 0:
        signal.alarm(int(DEFAULT_TIMEOUT_SECONDS))
        log.write("out", b"child\n")
        os._exit(0)
    assert os.waitpid(fork, 0)[1] == 0
    may_go_on.set()
    thread.join()
    log.close()
    assert [line.text for line in store(tmp_path).read("r1", "step")] == ["child", "parent"]


def test_finalizer_can_log_during_a_write(tmp_path: Path) -> None:
    last_words = [b"gone\n"]

    def wall() -> float:  # called during a write, as a finalizer might be
        if last_words:
            log.write("out", last_words.pop())
        return 0.0

    log = LogStore(tmp_path, wall=wall).open_writer("r1", "step", 1)
    thread = threading.Thread(target=log.write, args=("out", b"line\n"), daemon=True)
    thread.start()
    thread.join(DEFAULT_TIMEOUT_SECONDS)
    assert [line.text for line in store(tmp_path).read("r1", "step")] == ["gone", "line"]


@pytest.mark.parametrize("character", ["a", "é", "€", "😀", "%"])
@pytest.mark.parametrize("shift", range(9))
def test_the_log_of_a_step_with_a_long_name_is_found(tmp_path: Path, character: str, shift: int) -> None:
    logs, path = store(tmp_path), f"{'s' * shift}[{character * 250}]"
    logs.open_writer("r1", path, 1).note("here")
    for lines in (logs.read("r1"), logs.read("r1", path), logs.follow("r1").poll()):
        assert [line.text for line in lines] == ["here"]


@given(st.text(max_size=300), st.text(max_size=300))
def test_file_names_are_safe_and_distinct(first: str, second: str) -> None:
    first, second = (item.encode("utf-8", "replace").decode() for item in (first, second))
    name = safe_name(first)
    assert len(f"{name}.log".encode()) <= 255
    assert "/" not in name
    assert "\0" not in name
    assert not name.startswith(".")
    assert safe_name(unquote(name)) == name
    assert (name == safe_name(second)) == (first == second)


@given(st.binary(max_size=200))
def test_a_damaged_line_is_still_shown(raw: bytes) -> None:
    line = parse_line(raw.replace(b"\n", b""), "p")
    assert line.path == "p"


@given(
    st.lists(st.tuples(st.sampled_from(["out", "err"]), st.binary(max_size=40).map(lambda b: b.replace(b"x", b"\n")))),
)
def test_every_byte_is_kept(tmp_path_factory: pytest.TempPathFactory, chunks: list[tuple[str, bytes]]) -> None:
    directory = tmp_path_factory.mktemp("log")
    text = written(directory, *chunks)
    for stream in ("out", "err"):
        expected = b"".join(data for name, data in chunks if name == stream)
        marker = f"{PREFIX} 1 {stream} ".encode()
        lines = [
            line[len(marker) :]
            for line in text.encode("utf-8", "surrogateescape").split(b"\n")
            if line.startswith(marker)
        ]
        assert lines == expected.removesuffix(b"\n").split(b"\n") if expected else lines == []


SECRETS = st.lists(st.text("ab", min_size=4, max_size=7), min_size=1, max_size=3)


@given(SECRETS, st.text("abc\n", max_size=40), st.lists(st.integers(0, 40), max_size=6))
def test_streaming_redaction_matches_whole_text_redaction(secrets: list[str], text: str, cuts: list[int]) -> None:
    redactor = Redactor(secrets)
    stream = RedactedStream(redactor)
    edges = [0, *sorted(min(cut, len(text)) for cut in cuts), len(text)]
    chunks = [stream.feed(text[start:end].encode()) for start, end in itertools.pairwise(edges)]
    cleaned = b"".join([*chunks, stream.finish()])
    assert cleaned == redactor.redact(text.encode())
    for secret in secrets:
        assert secret.encode() not in cleaned


def test_forms_of_a_secret() -> None:
    redactor = Redactor(['p"ss\nw&rd-of-two-lines', "töken"])
    assert redactor.text('x p"ss\nw&rd-of-two-lines y') == "x *** y"
    assert redactor.text(r'{"a": "p\"ss\nw&rd-of-two-lines"}') == '{"a": "***"}'
    assert redactor.text("only w&rd-of-two-lines here") == "only *** here"
    assert redactor.text("?q=t%C3%B6ken&r=töken") == "?q=***&r=***"
    assert not Redactor([""])
    assert Redactor([""]).text("x") == "x"


def test_a_secret_that_is_split_over_chunks_does_not_reach_the_log(tmp_path: Path) -> None:
    chunks = [("out", bytes([byte])) for byte in b"the key is hunter2hunter2, twice hunt\n"]
    text = written(tmp_path, *chunks, redactor=Redactor(["hunter2"]))
    assert text == f"{PREFIX} 1 out the key is ******, twice hunt\n"


def test_the_logs_of_a_run_are_bounded_together(tmp_path: Path) -> None:
    """The limit is shared by all writers, since a member runs steps in several processes."""
    here, there = (LogStore(tmp_path, max_run_bytes=4_000) for _ in range(2))
    writers = [logs.open_writer("r", f"step{number}", 1) for number in range(4) for logs in (here, there)]
    for _ in range(100):
        for number, log in enumerate(writers):
            log.write("out", b"%d %s\n" % (number, b"x" * 40))
    for log in writers:
        log.close()
    sizes = [path.stat().st_size for path in (tmp_path / "r").iterdir()]
    assert 3_000 < sum(sizes) < 6_000
    messages = [line.text for line in here.read("r") if line.stream == "graft"]
    assert messages
    assert set(messages) == {"the logs of this run have reached 4000 bytes; further output is discarded"}
    other = here.open_writer("other", "step", 1)  # has a separate limit
    other.note("fits")
    other.close()
    assert [line.text for line in here.read("other")] == ["fits"]


@pytest.mark.parametrize("more", [False, True])
def test_exactly_full_log_reports_truncation_only_on_overflow(tmp_path: Path, more: bool) -> None:
    line = b"2024-02-29T12:00:00.000Z 1 out 0123456789\n"
    logs = LogStore(tmp_path, max_bytes=3 * len(line), wall=lambda: 1709208000.0)
    log = logs.open_writer("r", "s", 1)
    log.write("out", b"0123456789\n" * 3)
    if more:
        log.write("out", b"lost\n")
    log.close()
    texts = [entry.text for entry in logs.read("r")]
    assert texts[:3] == ["0123456789"] * 3
    assert texts[3:] == ["the log of this step has reached 126 bytes; further output is discarded"] * more
