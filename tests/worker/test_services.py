"""The services of a `run` step, and the warning about other background processes."""

import os
import signal
import sys
from functools import partial
from pathlib import Path

import pytest
from attrs import evolve

from graft.plan import DeclaredSecret, Node
from graft.plan.actions import RunAction, StepService
from graft.plan.codec import decode_node, encode_action, encode_node
from graft.plan.error_types import is_definite
from graft.platform import LINUX
from graft.platform.processes import parent_of, start_time
from graft.worker.kinds.commands import BACKGROUND_KILLED
from graft.worker.processes import reservations
from graft_dsl import compile_text
from tests.support.attempts import error, everywhere, long_grace, value
from tests.support.waiting import never, until
from tests.worker.limits import HOUR_SECONDS, advance, with_limits

HOUR_MS = 3_600_000
FOREVER = "while true; do sleep 0.02; done"


def service(name="db", before=":", then=FOREVER):
    """Return a service that is ready once it has run `before`, and written its directory and its pid to files."""
    script = f'{before}; echo "$SERVICE_{name.upper()}_DIR" > {name}.dir; echo $$ > {name}.pid; {then}'
    return StepService(name, script, f"test -s {name}.pid", HOUR_MS)


def is_gone(bench, name="db"):
    directory = Path((bench.base / f"{name}.dir").read_text().strip())
    return not directory.exists() and not start_time(int((bench.base / f"{name}.pid").read_text()))


def test_only_steps_with_services_change_their_encoding():
    node = Node("a", RunAction("true", services=(service(),)))
    assert decode_node(encode_node(node)) == node
    assert b"services" not in encode_action(RunAction("true"))


def test_only_services_without_overlap_change_their_encoding():
    def compile_node(keys):
        text = f"graft = 1\nname = 'f'\nnodes.a.run = 'x'\nnodes.a.services.db = {{ run = 'y', ready = 'z'{keys} }}"
        return compile_text(text).plan.root.nodes[0]

    released = b'"services":[{"command":"y","name":"db","ready":"z","ready_timeout_ms":60000}]'
    assert released in encode_node(compile_node(""))
    assert compile_node(", ready_overlap = true") == compile_node("")
    node = compile_node(", ready_overlap = false")
    assert not decode_node(encode_node(node)).action.services[0].ready_overlap


@everywhere
async def test_command_reaches_its_service(bench):
    python = f'"{sys.executable}" -IS -c'
    address = "('127.0.0.1', $SERVICE_MY_DB_PORT)"
    serve = f"import socket; s = socket.create_server({address})\nwhile True: s.accept()[0].send(b'$WORD')"
    ask = f'{python} "import socket; print(socket.create_connection({address}).recv(9).decode())"'
    server = StepService("my-db", f'ls -A "$SERVICE_MY_DB_DIR"; basename "$PWD"; {python} "{serve}"', ask, HOUR_MS)
    (bench.base / "inner").mkdir()
    assert value(await bench.run(ask, services=(server,), env={"WORD": "pong"}, cwd="inner")) == "pong"
    assert bench.log() == ["log [my-db] inner", "out pong"]


@long_grace
async def test_services_start_in_order_and_stop_in_reverse(bench):
    services = (service(name, f"trap 'echo -{name} >> order; exit' TERM; echo +{name} >> order") for name in "ba")
    value(await bench.run("echo command >> order", services=tuple(services)))
    assert (bench.base / "order").read_text().split() == ["+b", "+a", "command", "-a", "-b"]
    assert is_gone(bench, "a")
    assert is_gone(bench, "b")


async def test_service_that_is_never_ready_is_a_definite_failure(bench):
    failure = error(await bench.run("touch ran", services=(service(), StepService("api", FOREVER, FOREVER, 50))))
    assert (failure.type, failure.title) == ("service.unready", "the service `api` was not ready after 0.05 s")
    assert is_definite(failure.type)
    assert not (bench.base / "ran").exists()
    assert is_gone(bench)


async def test_exit_before_readiness_shows_the_output(bench):
    failure = error(await bench.run("true", services=(StepService("db", "echo forked", "false", HOUR_MS),)))
    assert (failure.type, failure.detail) == ("service.unready", "forked")
    assert "foreground" in failure.title


@pytest.mark.parametrize("command", [FOREVER, 'while kill -0 "$(cat db.pid)"; do sleep 0.01; done; exit 1'])
async def test_exit_interrupts_the_command(bench, command):
    dying = service(then="until test -e ran; do sleep 0.02; done; echo corrupt >&2; exit 3")
    failure = error(await bench.run(f"touch ran; {command}", services=(dying,)))
    assert (failure.type, failure.detail) == ("service.exited", "corrupt")
    assert not is_definite(failure.type)
    assert is_gone(bench)


@pytest.mark.parametrize("is_ready", [True, False])
async def test_cancellation_stops_the_services(bench, is_ready):
    hold = f"touch held; {FOREVER}"
    services = (service(), StepService("api", FOREVER, "true" if is_ready else hold, HOUR_MS))
    pending = bench.start(bench.assign(RunAction(hold, services=services)))
    await until((bench.base / "held").exists)
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"
    assert is_gone(bench)


async def test_step_that_is_stopped_before_readiness_logs_the_last_probe(bench):
    probe = f"if test -e probed; then touch held; {FOREVER}; fi; touch probed; echo refused; exit 7"
    pending = bench.start(bench.assign(RunAction("true", services=(StepService("db", FOREVER, probe, HOUR_MS),))))
    await until((bench.base / "held").exists)
    pending.cancel()
    await pending.wait()
    log = "\n".join(bench.log())
    assert "waiting for the service `db`: `ready` exited with 7" in log
    assert "refused" in log


def numbered_probe(cases):
    """Return a service whose nth probe writes its pid to `probe-n`, and then runs its branch of a shell `case`."""
    number = 'n=1; until mkdir "turn-$n" 2> /dev/null; do n=$((n + 1)); done; echo $$ > pid-$n; mv pid-$n probe-$n'
    return StepService("db", FOREVER, f"{number}; case $n in {cases} esac", 100 * HOUR_MS)


def is_probing(bench, number):
    path = bench.base / f"probe-{number}"
    return path.exists() and bool(start_time(int(path.read_text())))


@with_limits({"kinds.services.PROBE_LIMIT_SECONDS": HOUR_SECONDS})
async def test_stuck_probes_are_killed_and_repeated(bench, clock):
    pending = bench.start(
        bench.assign(RunAction("true", services=(numbered_probe(f"1|2) {FOREVER};;"),)), timeout_ms=None)
    )
    for number, hours in ((1, 50), (2, 1)):
        await until(partial(is_probing, bench, number))
        await advance(bench, hours * HOUR_SECONDS)
    value(await pending.wait())
    assert not is_probing(bench, 1)
    assert not is_probing(bench, 2)


@with_limits({"kinds.services.PROBE_LIMIT_SECONDS": HOUR_SECONDS})
async def test_slow_probe_may_take_all_of_the_ready_timeout(bench, clock):
    slow = numbered_probe(f"1) until test -e go; do sleep 0.02; done;; *) {FOREVER};;")
    pending = bench.start(bench.assign(RunAction("true", services=(slow,)), timeout_ms=None))
    for number, hours in ((1, 50), (2, 1), (3, 2)):
        await until(partial(is_probing, bench, number))
        await advance(bench, hours * HOUR_SECONDS)
    await until(partial(is_probing, bench, 4))
    await advance(bench, 3 * HOUR_SECONDS)  # The limit has doubled to four hours.
    assert [is_probing(bench, number) for number in range(1, 6)] == [True, False, False, True, False]
    (bench.base / "go").touch()
    value(await pending.wait())
    assert not is_probing(bench, 4)
    (note,) = (line for line in bench.log() if "ready_overlap = false" in line)
    assert "`db`" in note


@pytest.mark.parametrize(("may_overlap", "hours"), [(True, 49), (False, 99)])
async def test_slow_probe_runs_alone_for_half_of_the_limit_or_without_overlap(bench, clock, may_overlap, hours):
    slow = numbered_probe("*) until test -e go; do sleep 0.02; done;;")
    slow = slow if may_overlap else evolve(slow, ready_overlap=False)
    pending = bench.start(bench.assign(RunAction("true", services=(slow,)), timeout_ms=None))
    await until(partial(is_probing, bench, 1))
    await advance(bench, hours * HOUR_SECONDS)
    await never((bench.base / "turn-2").exists, 0.3)
    (bench.base / "go").touch()
    value(await pending.wait())
    assert bench.log() == []


async def test_stuck_probe_is_repeated_before_the_step_times_out(bench, clock):
    action = RunAction("true", services=(numbered_probe(f"1) {FOREVER};;"),))
    pending = bench.start(bench.assign(action, timeout_ms=10 * HOUR_MS))
    await until(partial(is_probing, bench, 1))
    await advance(bench, 5 * HOUR_SECONDS)
    value(await pending.wait())


async def test_probe_that_gets_stuck_late_is_repeated_in_the_time_that_remains(bench, clock):
    late = numbered_probe(f"1) until test -e go; do sleep 0.02; done; exit 1;; 2) {FOREVER};;")
    pending = bench.start(bench.assign(RunAction("true", services=(late,)), timeout_ms=None))
    await until(partial(is_probing, bench, 1))
    await advance(bench, 49 * HOUR_SECONDS)
    (bench.base / "go").touch()
    await until(partial(is_probing, bench, 2))
    await advance(bench, 26 * HOUR_SECONDS)
    value(await pending.wait())


async def test_output_of_a_service_is_no_heartbeat(bench):
    chatty = service(then="while true; do echo x; echo x >&$GRAFT_HEARTBEAT_FD; sleep 0.01; done")
    outcome = await bench.do(RunAction(FOREVER, services=(chatty,)), heartbeat_ms=100)
    assert outcome.error.type == "heartbeat"
    assert is_gone(bench)


async def test_secrets_are_redacted_in_the_output(bench, monkeypatch):
    monkeypatch.setenv("TEST_KEY", "first-half\nsecond-half")
    bench.secrets["KEY"] = DeclaredSecret("KEY", "env", "TEST_KEY")
    env = ("dict", (("const", "KEY"), ("var", "secrets.KEY")))
    leaky = StepService("db", 'echo "key $KEY"; exit 1', "false", HOUR_MS)
    assert error(await bench.do(RunAction("true", env, services=(leaky,)))).detail == "key ***"
    assert bench.log() == ["log [db] key ***"]


@pytest.mark.release
@pytest.mark.skipif(not LINUX, reason="finds the host through /proc")
@pytest.mark.parametrize("place", ["hosted"], indirect=True)
async def test_killed_host_leaves_nothing(bench):
    pending = bench.start(bench.assign(RunAction(f"touch held; {FOREVER}", services=(service(),))))
    await until((bench.base / "held").exists)
    supervisor = parent_of(int((bench.base / "db.pid").read_text()))
    host = parent_of(supervisor)
    os.kill(supervisor, signal.SIGSTOP)  # Only the member can clean up now.
    os.kill(host, signal.SIGKILL)
    assert (await pending.wait()).status == "lost"
    await until(lambda: is_gone(bench))


def test_reserving_removes_only_abandoned_directories(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    first = reservations.reserve()
    abandoned = Path(first.directory).with_name("1")
    (abandoned / "data").mkdir(parents=True)
    abandoned.chmod(0o500)
    second = reservations.reserve()
    assert not abandoned.exists()
    assert os.listdir(first.directory) == []
    with pytest.raises(BlockingIOError):
        reservations.Reservation(str(abandoned.parent), first.port)
    first.release()
    second.release()
    assert list(tmp_path.iterdir()) == []


def test_linked_root_is_neither_used_nor_cleaned(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    (tmp_path / "photos/2020").mkdir(parents=True)
    (tmp_path / f"graft-services-{os.geteuid()}").symlink_to("photos")
    with pytest.raises(PermissionError, match="set TMPDIR"):
        reservations.reserve()
    assert (tmp_path / "photos/2020").exists()


@pytest.mark.skipif(not LINUX, reason="needs a subreaper")
@pytest.mark.parametrize(
    ("launcher", "end", "is_reported"), [("", ":", True), ("setsid nohup", ":", True), ("", "kill -9 $!", False)]
)
async def test_killed_background_process_is_reported(bench, launcher, end, is_reported):
    start = f"mkfifo up never; {launcher} sh -c 'echo > up; read x < never' > /dev/null 2>&1 & cat up"
    outcome = await bench.run(f"{start}; {end}")
    assert outcome.status == "succeeded"
    assert (BACKGROUND_KILLED in outcome.source) == is_reported
    assert (f"graft warning: {BACKGROUND_KILLED}" in bench.log()) == is_reported
