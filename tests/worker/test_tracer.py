"""The journal of a traced command, as the worker receives it from the supervisor."""

import io
import marshal
import os
import shutil
import signal
import socket
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from textwrap import dedent

import pytest
import trio

from graft.platform import file_tracing, files, socket_tracing
from graft.platform.processes import children_of, is_exiting
from graft.worker.processes import supervisor_client, tracer_pool
from tests.support.waiting import until

pytestmark = pytest.mark.skipif(bool(file_tracing.find_obstacle()), reason=file_tracing.find_obstacle())

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can set this up")


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("data").write_text("text")


@pytest.fixture
def in_supervisor(monkeypatch):
    """Return a function that makes the supervisor run a statement when it starts."""

    def prepare(statement):
        start = f"import os, command_observer, tracer_pool; {statement}; supervisor.main()"
        start = f"from graft.platform import file_tracing; {start}"
        monkeypatch.setattr(supervisor_client, "_RUN", supervisor_client._RUN.replace("supervisor.main()", start))

    return prepare


async def trace(*argv, **options):
    """Run a program, which must succeed unless it is to be restarted, and return its journal."""
    output = bytearray()
    async with supervisor_client.open_supervisor() as supervisor:
        process = await supervisor.spawn(
            argv,
            dict(os.environb),
            Path.cwd(),
            roots=[f"{Path.cwd()}/"],
            on_output=lambda _, data: output.extend(data),
            **options,
        )
        status = await process.wait()
    journal = journal_of(process)
    assert status == 0 or notes(journal, "restart"), output.decode()
    return journal


def journal_of(process):
    stream = io.BytesIO(process.journal)
    journal = []
    with suppress(EOFError):
        while True:
            journal.append(marshal.load(stream))
    return journal


async def trace_python(source):
    return await trace(sys.executable, "-ISc", "import ctypes, mmap, os, socket\n" + dedent(source))


def kinds(journal, name):
    expected = os.fsencode(os.path.abspath(name))
    return [kind for kind, path, _ in journal if path == expected]


def notes(journal, expected):
    return [state for kind, _, state in journal if kind == expected]


# Starting


async def test_tracing_needs_no_memfd_create(in_supervisor):
    in_supervisor("vars(os).pop('memfd_create', None)")
    assert kinds(await trace("cat", "data"), "data") == ["read"]


@pytest.mark.parametrize(
    "fault",
    [
        "sys.modules['tracer_pool'] = None",
        "file_tracing.open_memory_file = lambda: os.dup(-1)",
        "file_tracing._SEIZE = 0x42FF",
        "tracer_pool._thread = None",
        "file_tracing.allow_tracer = None",
        "file_tracing.install_filter = lambda: False",
        "file_tracing.install_filter = lambda: os.kill(os.getpid(), 9)",
        "file_tracing._GET_SYSCALL_INFO = 0x42FF",  # as before Linux 5.3
        "tracer_pool._serve = None",
        "tracer_pool.socket.send_fds = None",
    ],
)
async def test_a_command_runs_once_and_untraced_if_the_tracer_cannot_start(in_supervisor, fault):
    in_supervisor(fault)
    assert await trace("sh", "-c", "grep TracerPid /proc/self/status >> seen") == []
    assert await trio.Path("seen").read_text() == "TracerPid:\t0\n"


# Reuse


class Shell:
    """Scripts under one supervisor. Each first reports its tracer."""

    def __init__(self, supervisor):
        self.supervisor = supervisor

    async def start(self, script, *, is_traced=True):
        output = bytearray()
        process = await self.supervisor.spawn(
            ["sh", "-c", f"grep TracerPid /proc/$$/status; {script}"],
            dict(os.environb),
            Path.cwd(),
            roots=[f"{Path.cwd()}/"] * is_traced,
            on_output=lambda _, data: output.extend(data),
        )
        await until(lambda: output)
        process.output = output
        process.tracer = int(output.split()[1])
        return process

    async def run(self, script, **options):
        process = await self.start(script, **options)
        await process.wait()
        if process.tracer:
            await until(lambda: is_idle(process.tracer))
        return process

    async def check_tracing(self):
        process = await self.run("cat data")
        assert process.status == 0
        assert kinds(journal_of(process), "data") == ["read"]
        return process

    @property
    def pid(self):
        return self.supervisor._link.pid


def is_idle(tracer):
    """Return whether a tracer has exited, or waits with no descriptor but its socket."""
    if is_exiting(tracer):
        return True
    with suppress(OSError):  # It is just exiting.
        descriptors = os.listdir(f"/proc/{tracer}/fd")
        return len(descriptors) == 1 and "State:\tS" in Path(f"/proc/{tracer}/status").read_text()
    return False


@asynccontextmanager
async def open_shell():
    async with supervisor_client.open_supervisor() as supervisor:
        yield Shell(supervisor)


async def test_a_tracer_is_reused_with_a_fresh_journal_and_leaks_no_descriptor():
    async with open_shell() as shell:
        first = await shell.run(f"cat data; touch other; {sys.executable} -ISc 'import os; os.chroot(\"/\")'")
        assert notes(journal_of(first), "blind")
        descriptors = len(os.listdir(f"/proc/{shell.pid}/fd"))
        second = await shell.check_tracing()
        assert second.tracer == first.tracer
        assert kinds(journal_of(second), "other") == notes(journal_of(second), "blind") == []
        assert len(os.listdir(f"/proc/{shell.pid}/fd")) == descriptors


@pytest.mark.parametrize("statement", ["pass", "os.posix_spawnp = lambda *_, **__: exec('raise NotImplementedError')"])
async def test_a_traced_command_starts_in_the_same_state_as_any_other(in_supervisor, statement):
    in_supervisor(statement)
    state = "grep -E '^(Umask|Sig[BI])' /proc/self/status; cat /proc/$$/limits /proc/$$/oom_score_adj; ls /proc/self/fd"
    restrictions = "grep -E '^(NoNewPrivs|Seccomp)' /proc/self/status"
    async with open_shell() as shell:
        before = await shell.run(f"{state}; {restrictions}", is_traced=False)
        await shell.run("umask 777; ulimit -n 20; trap '' TERM; echo 900 > /proc/self/oom_score_adj")
        traced = await shell.run(state)
        after = await shell.run(f"{state}; {restrictions}", is_traced=False)
    assert traced.tracer
    assert traced.output.partition(b"\n")[2] in before.output
    assert after.output == before.output


async def test_a_tracer_stays_with_a_daemon_that_outlives_its_command():
    os.mkfifo("request")
    daemon = "env -i setsid sh -c ': > ready; cat request; : > late; sleep 300' > /dev/null 2>&1"
    async with open_shell() as shell:
        first = await shell.start(f"{daemon} & until [ -e ready ]; do :; done")
        await first.wait()
        second = await shell.run(": > request; until [ -e late ]; do :; done")
    assert second.tracer not in (0, first.tracer)
    assert kinds(journal_of(second), "late") == ["probe"]


async def test_the_background_processes_of_a_traced_command_are_killed_and_reported():
    async with open_shell() as shell:
        assert not (await shell.check_tracing()).left_processes
        process = await shell.run("setsid sh -c ': > ready; sleep 300' >&- 2>&- & until [ -e ready ]; do :; done")
        assert process.left_processes
        assert (await shell.check_tracing()).tracer == process.tracer


async def test_tracing_continues_after_a_cancellation_a_restart_and_a_missing_program():
    async with open_shell() as shell:
        cancelled = await shell.start("trap 'cat data; exit' TERM; : > ready; while :; do :; done")
        await until(Path("ready").exists)
        await cancelled.close(3600)
        assert kinds(journal_of(cancelled), "data") == ["read"]
        await shell.check_tracing()
        restarted = await shell.run(DEBUGGER)
        assert notes(journal_of(restarted), "restart")
        assert (await shell.check_tracing()).tracer != restarted.tracer
        with pytest.raises(supervisor_client.SpawnFailed, match="No such file"):
            await shell.supervisor.spawn(["./missing"], {}, Path.cwd(), roots=["/"])
        await shell.check_tracing()


async def test_a_killed_tracer_takes_along_only_its_current_command():
    async with open_shell() as shell:
        victim = await shell.start("sleep 300")
        bystander = await shell.start("until [ -e done ]; do sleep 0.01; done")
        idle = (await shell.check_tracing()).tracer
        for tracer in (idle, victim.tracer):
            os.kill(tracer, signal.SIGKILL)
        assert await victim.wait() == -signal.SIGKILL
        await until(lambda: idle not in children_of(shell.pid))
        await shell.check_tracing()
        await shell.run(": > done")
        assert await bystander.wait() == 0


async def test_a_killed_supervisor_leaves_no_tracer_or_command():
    async with open_shell() as shell:
        running = await shell.start("sleep 300")
        idle = (await shell.check_tracing()).tracer
        os.kill(shell.pid, signal.SIGKILL)
        with pytest.raises(supervisor_client.SupervisorLost):
            await running.wait()
        await until(lambda: all(map(is_exiting, (idle, running.tracer, running.pid))))
        await shell.check_tracing()


async def test_few_tracers_remain_after_a_burst():
    async with open_shell() as shell:
        burst = [await shell.start("exec sleep 300") for _ in range(tracer_pool._SPARE_TRACERS + 2)]
        for process in burst:
            await process.close()
        await until(lambda: all(is_idle(process.tracer) for process in burst))
        await shell.run(":", is_traced=False)  # The supervisor tidies up after a command.
        await until(lambda: sum(not is_exiting(process.tracer) for process in burst) == tracer_pool._SPARE_TRACERS)


# Files


async def test_recording_continues_after_a_gap():
    journal = await trace_python("ctypes.CDLL(None).syscall(425, 0, 0); open('data')")
    assert notes(journal, "blind") == ["it uses io_uring"]
    assert kinds(journal, "data") == ["read"]


@needs_root
async def test_paths_under_another_root_are_left_out():
    journal = await trace_python("""
        other = os.path.abspath("other")
        if os.fork() == 0:
            os.chroot(".")
            os.path.exists(other)
            open("/data")
            os._exit(0)
        os.wait()
        open("data")
        os.path.exists("missing")
    """)
    assert notes(journal, "blind") == ["it changes its view of the file system"]
    assert kinds(journal, "/data") == kinds(journal, "other") == []
    assert kinds(journal, "data") == ["read"]
    assert kinds(journal, "missing") == ["probe"]


@pytest.mark.release
async def test_a_journal_holds_100_000_files():
    journal = await trace_python("""
        for name in map(str, range(100_000)):
            os.path.exists(name)
            os.mknod(name)
            os.unlink(name)
    """)
    assert not notes(journal, "blind")
    assert kinds(journal, "0") == kinds(journal, "99999") == ["probe", "write"]


async def test_a_full_journal_still_follows_the_files_that_it_has(in_supervisor):
    in_supervisor("command_observer.MAX_PATHS = 200")
    journal = await trace("sh", "-c", "cat data; for n in $(seq 200); do test -e $n; done; echo > data")
    assert notes(journal, "blind") == ["it uses too many files"]
    assert kinds(journal, "data") == ["read", "write"]
    assert kinds(journal, "200") == []


async def test_each_program_is_noted_once_as_it_was_spelled():
    os.symlink(shutil.copy("/bin/sh", "real"), "sh")
    journal = await trace("/bin/sh", "-c", "$PWD/missing; $PWD/data; $PWD/sh -c :; $PWD/sh -c :")
    programs = [entry[1:] for entry in journal if entry[0] == "execute"]
    assert programs == [(b"/bin/sh", None), (os.getcwdb() + b"/sh", None)]
    assert kinds(journal, "real") == ["read"]


async def test_packages_and_disks_count_inside_system_directories():
    counted = ["/usr/lib/x/site-packages", "/usr/lib/x/dist-packages/a.py", "/run/media/ann/disk/a"]
    ignored = ["/usr/lib/x/site-packages/__pycache__/a.pyc", "/usr/lib/x/a.py", "/run/mediator"]
    journal = await trace_python(f"for path in {counted + ignored}: os.path.exists(path)")
    assert [path for path in counted + ignored if kinds(journal, path)] == counted


def test_a_mounted_disk_is_no_part_of_the_machine():
    machine = ["/run", "/etc/hosts", "/run/mediator", "/run/user/1000/bus", sys.prefix]
    data = ["/running", "/run/media", "/var/run/media/ann/a", "/run/user/1000/gvfs/share/a"]
    assert list(filter(files.is_machine_path, machine + data)) == machine


def test_the_project_directories_of_images_are_no_part_of_the_machine(monkeypatch):
    monkeypatch.setattr(files, "_PYTHON_DIRECTORIES", ("/usr/src/app/.venv/", "/usr/"))
    machine = ["/usr/local/lib/a", "/usr/applications", "/usr/src/app/.venv/lib/a.py"]
    data = ["/usr/src/app", "/usr/src/app/src/a.txt", "/usr/local/src/a", "/usr/app/a"]
    assert list(filter(files.is_machine_path, machine + data)) == machine


async def test_a_command_is_traced_where_process_vm_readv_is_forbidden(in_supervisor):
    number = {"x86_64": 310, "aarch64": 270}[os.uname().machine]
    rules = [(0x20, 0, 0, 0), (0x15, 0, 1, number), (0x06, 0, 0, 0x50001), (0x06, 0, 0, 0x7FFF0000)]  # EPERM for it
    in_supervisor(
        "import ctypes, struct; word = ctypes.c_ulong; prctl = ctypes.CDLL(None).prctl; "
        f"code = ctypes.create_string_buffer(b''.join(struct.pack('HBBI', *rule) for rule in {rules})); "
        "assert prctl(38, word(1), word(0), word(0), word(0)) == 0; "
        f"assert prctl(22, word(2), struct.pack('HP', {len(rules)}, ctypes.addressof(code))) == 0"
    )
    # A bad address fails the call, and must not end the tracing.
    journal = await trace_python("ctypes.CDLL(None).open(ctypes.c_void_p(8), 0); open('data').close()")
    assert kinds(journal, "data") == ["read"]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("'data', 0", ["write"]),
        ("'data', 1", ["patch"]),
        ("os.open('data', os.O_RDWR), 0", ["use", "write"]),
        ("os.open('data', os.O_RDWR), 1", ["use"]),
        ("os.open('data', os.O_RDWR), 1 << 32", ["use"]),
    ],
)
async def test_emptying_a_file_overwrites_it(arguments, expected):
    assert kinds(await trace_python(f"os.truncate({arguments})"), "data") == expected


async def test_emptying_a_deleted_file_has_no_entry():
    journal = await trace_python("file = open('data', 'r+'); os.unlink('data'); file.truncate(0)")
    assert kinds(journal, "data (deleted)") == []


async def test_a_private_directory_is_noted():
    journal = await trace_python("os.mkdir('a', 0o700); os.mkdir('b', 0o700, dir_fd=os.open('.', 0)); os.mkdir('c')")
    assert kinds(journal, "a") == kinds(journal, "b") == ["mkdir", "private"]
    assert kinds(journal, "c") == ["mkdir"]


# Connections

ADDRESSES = [
    (socket.AF_INET, ("127.0.0.1", 0)),
    (socket.AF_INET6, ("::1", 0)),
    (socket.AF_UNIX, "server"),
    (socket.AF_UNIX, ""),  # The kernel chooses an abstract name.
]
SOCKET_TRACING = "sys.modules['graft.platform.socket_tracing']"


def bind(family, address, kind=socket.SOCK_STREAM):
    if family == socket.AF_INET6 and not os.path.exists("/proc/net/if_inet6"):
        pytest.skip("IPv6 is off")
    server = socket.socket(family, kind)
    server.bind(address)
    return server


@pytest.mark.parametrize(("family", "address"), ADDRESSES)
async def test_a_connection_to_a_server_is_noted_once(family, address):
    with bind(family, address) as server:
        server.listen()
        name = server.getsockname()
        journal = await trace_python(f"socket.socket({family}).connect({name!r})\n" * 2)
    [text] = notes(journal, "connect")
    if family == socket.AF_UNIX:
        assert text == (f"{Path.cwd()}/{name}" if address else f"@{name[1:].decode()}")
    else:
        assert text in (f"127.0.0.1:{name[1]}", f"[::1]:{name[1]}")
    assert notes(journal, "blind") == [f"it uses the daemon at {text}"]


def listen_as_another_user(family, address):
    server = bind(family, address)
    server.listen()
    os.chown(address if family == socket.AF_UNIX else server.fileno(), 12345, -1)
    return server


def connect_to(server):
    return f"socket.socket({server.family}).connect({server.getsockname()!r})\n"


@needs_root
@pytest.mark.parametrize(("family", "address"), ADDRESSES[:3])
async def test_another_users_server_is_no_gap_and_hides_no_later_daemon(family, address):
    own = "own = socket.create_server(('127.0.0.1', 0)); socket.create_connection(own.getsockname())\n"
    with listen_as_another_user(family, address) as database, bind(socket.AF_UNIX, "daemon") as daemon:
        daemon.listen()
        journal = await trace_python(connect_to(database) + own + connect_to(daemon))
    assert len(notes(journal, "connect")) == 1
    assert notes(journal, "blind") == [f"it uses the daemon at {Path.cwd()}/daemon"]


@needs_root
@pytest.mark.parametrize(("name", "link"), [("docker.sock", "link"), ("podman.sock", "link"), ("real", "docker.sock")])
async def test_a_container_engine_of_another_user_is_a_gap(name, link):
    os.symlink(name, link)
    with listen_as_another_user(socket.AF_UNIX, name):
        journal = await trace_python(f"socket.socket(socket.AF_UNIX).connect({link!r})")
    assert notes(journal, "blind") == [f"it uses the daemon at {Path.cwd()}/{name}"]


@needs_root
async def test_a_container_engine_on_a_port_is_a_gap(in_supervisor):
    with listen_as_another_user(*ADDRESSES[0]) as engine:
        in_supervisor(f"{SOCKET_TRACING}._ENGINE_PORTS = [{engine.getsockname()[1]}]")
        assert notes(await trace_python(connect_to(engine)), "blind")


@pytest.mark.parametrize(("family", "address"), ADDRESSES)
async def test_a_daemon_is_found_after_a_failed_attempt_to_take_its_address(family, address):
    with bind(family, address) as daemon:
        daemon.listen()
        attempt = f"try: socket.socket({family}).bind({daemon.getsockname()!r})\nexcept OSError: "
        assert notes(await trace_python(attempt + connect_to(daemon)), "blind")


async def test_a_daemon_is_found_if_it_starts_between_two_attempts():
    os.mkfifo("refused")
    os.mkfifo("listening")

    def start(daemon):
        Path("refused").read_text()
        daemon.listen()
        Path("listening").write_text("")

    with bind(*ADDRESSES[0]) as daemon:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.to_thread.run_sync, start, daemon)
            wait = "open('refused', 'w').close(); open('listening').read()\n"
            journal = await trace_python(f"try: {connect_to(daemon)}except OSError: {wait}{connect_to(daemon)}")
    assert notes(journal, "blind")


async def test_a_socket_that_a_dead_server_has_left_is_no_connection():
    bind(socket.AF_UNIX, "server").close()
    journal = await trace_python("assert socket.socket(socket.AF_UNIX).connect_ex('server')")
    assert notes(journal, "connect") == notes(journal, "blind") == []


async def test_local_connections_do_not_read_the_slow_tables_of_tcp(in_supervisor):
    try:
        socket_tracing._query_listeners(1)
    except OSError:
        pytest.skip("this kernel has no sock_diag")
    in_supervisor(f"{SOCKET_TRACING}.open = lambda *_: os.dup(-1)")
    journal = await trace_python("""
        server = socket.socket()
        server.bind(("127.0.0.1", 0))
        assert socket.socket().connect_ex(server.getsockname())
        server.listen()
        socket.create_connection(server.getsockname())
    """)
    assert notes(journal, "blind") == []


@pytest.mark.parametrize(("family", "address"), ADDRESSES[:2])
async def test_a_daemon_is_found_without_sock_diag(in_supervisor, family, address):
    in_supervisor(f"{SOCKET_TRACING}._NETLINK_SOCK_DIAG = 99")
    with bind(family, address) as daemon:
        daemon.listen()
        [reason] = notes(await trace_python(connect_to(daemon)), "blind")
    assert reason.startswith("it uses the daemon")


@pytest.mark.parametrize(("family", "address"), ADDRESSES)
async def test_waiting_for_its_own_server_and_using_it_is_no_connection(family, address):
    bind(family, address).close()
    await trio.Path("server").unlink(missing_ok=True)
    journal = await trace_python(f"""
        server = socket.socket({family})
        server.bind({address!r})
        assert socket.socket({family}).connect_ex(server.getsockname())
        server.listen()
        socket.socket({family}).connect(server.getsockname())
    """)
    assert notes(journal, "connect") == notes(journal, "blind") == []


@pytest.mark.parametrize(("family", "address"), ADDRESSES)
async def test_a_datagram_socket_is_no_connection(family, address):
    with bind(family, address, socket.SOCK_DGRAM) as server:
        journal = await trace_python(f"socket.socket({family}, socket.SOCK_DGRAM).connect({server.getsockname()!r})")
    assert notes(journal, "connect") == notes(journal, "blind") == []


@pytest.mark.parametrize("name", ["run/nscd/socket", "run/systemd/userdb/a", "var/lib/sss/pipes/nss", "dev/log"])
async def test_a_name_service_or_a_missing_socket_is_no_connection(name):
    Path(name).parent.mkdir(parents=True)
    with bind(socket.AF_UNIX, name) as server:
        server.listen()
        journal = await trace_python(f"for name in {name!r}, 'gone': socket.socket(socket.AF_UNIX).connect_ex(name)")
    assert notes(journal, "connect") == notes(journal, "blind") == []


# io_uring

RING = """
import select, struct
call = ctypes.CDLL(None).syscall
parameters = (ctypes.c_uint32 * 30)(0, 0, {flags})
ring = call(425, {entries}, parameters)
if ring < 0:
    raise SystemExit
poller = select.epoll()
argument = ctypes.create_string_buffer({argument}, 16)
request = struct.pack("BxxxiQQI", {opcode}, {descriptor}, {offset}, ctypes.addressof(argument), 1)
mmap.mmap(ring, 64 * {entries}, offset=0x10000000).write(request)
queues = mmap.mmap(ring, parameters[16] + 4 * {entries})
struct.pack_into("I", queues, parameters[11], 1)  # the tail of the submissions
assert call(426, ring, 1, 1, 3, None, None) == 1
assert struct.unpack_from("8xi", queues, parameters[25])[0] >= 0  # the result
open("completed", "w")
"""
EPOLL_CTL = {"opcode": 29, "descriptor": "poller.fileno()", "offset": "os.pipe()[0]", "argument": b""}
OPENAT = {"opcode": 18, "descriptor": -100, "offset": 0, "argument": b"data"}


@pytest.mark.parametrize(
    ("entries", "flags", "operation", "is_gap"),
    [(256, 0, EPOLL_CTL, False), (256, 0, OPENAT, True), (8, 0, OPENAT, True), (256, 2, EPOLL_CTL, True)],
    ids=["libuv", "open", "other size", "polled by the kernel"],
)
async def test_a_ring_works_and_is_a_gap_if_it_may_open_files(entries, flags, operation, is_gap):
    journal = await trace_python(RING.format(entries=entries, flags=flags, **operation))
    if "completed" not in os.listdir():
        pytest.skip("io_uring is off")
    assert notes(journal, "blind") == ["it uses io_uring"] * is_gap


# Restarts

DEBUGGER = f'{sys.executable} -ISc \'import ctypes; ctypes.CDLL(None).ptrace(0, 0, 0, 0); open("continued", "w")\''


@pytest.mark.parametrize("trap", ["'rm -r build' EXIT", "'rm -r build; exit' TERM"])
@pytest.mark.parametrize("command", [". ./script", "bash script; : > continued"])
async def test_a_command_runs_its_traps_and_nothing_else_before_a_restart(trap, command):
    await trio.Path("script").write_text(f"mkdir build; trap {trap}; {DEBUGGER}; : > continued")
    journal = await trace("bash", "-c", command, grace_seconds=3600)
    assert sorted(os.listdir()) == ["data", "script"]
    assert kinds(journal, "build") == ["mkdir"]
    assert journal[-1] == ("restart", b"", "it traces a process itself")


@pytest.mark.parametrize("command", ["trap '' TERM; . ./script", "setsid -w bash script"])
async def test_a_script_that_sigterm_does_not_reach_never_continues(command):
    await trio.Path("script").write_text(f"{DEBUGGER}; : > continued")
    assert notes(await trace("bash", "-c", command, grace_seconds=0.3), "restart")
    assert "continued" not in os.listdir()


@needs_root
@pytest.mark.parametrize(("name", "is_restarted"), [("./ssh-agent", False), ("./crontab", True)])
async def test_a_setgid_program_other_than_ssh_agent_needs_a_restart(name, is_restarted):
    os.chown(shutil.copy("/bin/sh", name), -1, 12345)
    os.chmod(name, 0o2755)
    assert file_tracing.grants_privileges(name) == is_restarted
    assert bool(notes(await trace(name, "-c", ":"), "restart")) == is_restarted
