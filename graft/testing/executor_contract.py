"""The contract tests that every executor must pass, whether built in or a plug-in.

They submit shell commands, and observe them through a shared directory rather than trusting the executor's reports.
Each test calls `trio.run` itself, so no pytest plugin is needed.
"""

from __future__ import annotations

import fcntl
import secrets
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import wraps
from pathlib import Path
from typing import Any, Final

import pytest
import trio
from attrs import evolve, frozen

from graft.executors.interface import Executor, Job, JobStatus, Unavailable

Connect = Callable[[], AbstractAsyncContextManager[Executor]]

POLL_SECONDS: Final = 0.1
# Scripts block while `hold` exists. Every test removes it, so a broken executor leaks no processes.
HOLD: Final = "while [ -e hold ]; do sleep 0.1; done"
STUBBORN_CHILD: Final = """
import fcntl, os, signal, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
lock = open("lock", "w")
fcntl.lockf(lock, fcntl.LOCK_EX)
open("locked", "w").close()
while os.path.exists("hold"):
    time.sleep(0.1)
"""


@frozen
class Harness:
    """One test's access to the engine, under an owner that no other test uses."""

    connect: Connect
    directory: Path
    owner: str
    timeout_seconds: float

    def job(self, name: str, script: str, *arguments: str) -> Job:
        """Return a job that runs a shell script in the shared directory."""
        command = ("/bin/sh", "-c", f'cd "$0" || exit 99; {script}', str(self.directory), *arguments)
        return Job(f"{self.owner}-{name}", self.owner, name, command)

    def read(self, name: str) -> str:
        return (self.directory / name).read_text(encoding="utf-8")

    def release(self) -> None:
        (self.directory / "hold").unlink(missing_ok=True)

    async def call[T](
        self, method: Callable[..., Awaitable[T]], *arguments: object, until: Callable[[T], bool] = lambda _: True
    ) -> T:
        """Repeat a call until the engine is available and the result is as expected."""
        last: object = "no response"
        with trio.move_on_after(self.timeout_seconds):
            while True:
                try:
                    last = result = await method(*arguments)
                    if until(result):
                        return result
                except Unavailable as error:
                    last = error
                await trio.sleep(POLL_SECONDS)
        raise AssertionError(f"timed out calling {method!r} with {arguments!r}; last result: {last!r}")

    async def wait_file(self, name: str) -> None:
        await self.call(trio.Path(self.directory / name).exists, until=bool)

    async def wait_state(self, executor: Executor, job: Job, state: str) -> JobStatus:
        statuses = await self.call(
            executor.watch,
            job.owner,
            [job.key],
            POLL_SECONDS,
            until=lambda statuses: job.key in statuses and statuses[job.key].state in (state, "finished"),
        )
        assert statuses.keys() == {job.key}, f"watch reported jobs that were not requested: {statuses}"
        assert statuses[job.key].state == state, f"expected a {state} job, got {statuses[job.key]}"
        return statuses[job.key]

    @asynccontextmanager
    async def submitted(self, *jobs: Job) -> AsyncIterator[Executor]:
        """Connect and submit jobs concurrently. Afterwards, check that they finish and can be cleaned up."""
        async with self.connect() as executor:
            async with trio.open_nursery() as nursery:
                for job in jobs:
                    nursery.start_soon(self.call, executor.submit, job)
            yield executor
            self.release()
            for job in jobs:
                await self.wait_state(executor, job, "finished")
            for job in jobs * 2:  # clean_up is idempotent
                await self.call(executor.clean_up, job.owner, [job.key])
            await self.call(executor.reattach, self.owner, until=lambda keys: not keys)


def _in_trio(test: Callable[[Any, Harness], Coroutine[Any, Any, None]]) -> Callable[[Any, Harness], None]:
    @wraps(test)
    def run(self: object, harness: Harness) -> None:
        (harness.directory / "hold").touch()
        try:
            trio.run(test, self, harness)
        finally:
            harness.release()

    return run


def _is_locked(path: Path) -> bool:
    with path.open("w") as file:
        try:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError, PermissionError:
            return True
    return False


class ExecutorContract:
    """A pytest suite that checks an executor against Graft's contract.

    Subclass it, and define a fixture `connect` that returns a function. Each call of that function must return an
    async context manager that yields a new connection to the same engine::

        class TestMyExecutor(ExecutorContract):
            @pytest.fixture
            def connect(self):
                return lambda: open_executor(settings, context)

    The engine must be able to run two jobs at once. Jobs need `/bin/sh` and access to the `shared_directory` fixture.

    Attributes:
        timeout_seconds: The longest wait for any one event, such as the start of a job.
        python: A Python interpreter on the machines that run the jobs.
    """

    timeout_seconds: float = 120
    python: str = sys.executable

    @pytest.fixture
    def shared_directory(self, tmp_path_factory: pytest.TempPathFactory) -> Path:
        """Return an empty directory that jobs can write to. Override it if they run on other machines."""
        return tmp_path_factory.mktemp("jobs")

    @pytest.fixture
    def harness(self, connect: Connect, shared_directory: Path) -> Harness:
        return Harness(connect, shared_directory, f"g{secrets.token_hex(5)}", self.timeout_seconds)

    @_in_trio
    async def test_arguments_and_secrets_arrive_verbatim(self, harness: Harness) -> None:
        texts = ("two words", "", "'\"\\", "$HOME $(TOKEN) $$ `id` %j *", "a,b=c\né", "--help")
        secret = "".join(texts)
        job = harness.job("a", 'printf "%s|" "$@" > arguments; printf %s "$TOKEN" > secret', *texts)
        job = evolve(
            job,
            key=job.key.ljust(52, "0"),
            label='Run 1/step["é|x"]\n' * 20,
            secrets={"TOKEN": secret},
            options={"option_of_another_engine": "x"},
        )
        other = harness.job("b", 'printf %s "$TOKEN" > other')
        async with harness.submitted(job, other) as executor:
            status = await harness.wait_state(executor, job, "finished")
            assert (status.exit_code, status.error_type) == (0, ""), status
        assert harness.read("arguments").split("|")[:-1] == list(texts), harness.read("arguments")
        assert harness.read("secret") == secret, harness.read("secret")
        assert harness.read("other") != secret, "a job received the secret of another"

    @_in_trio
    async def test_failures_are_reported_and_not_retried(self, harness: Harness) -> None:
        failing = harness.job("failing", "echo ran >> runs; exit 3")
        missing = evolve(harness.job("missing", ""), command=(str(harness.directory / "no-such-program"),))
        async with harness.submitted(failing, missing) as executor:
            status = await harness.wait_state(executor, failing, "finished")
            assert status.exit_code == 3, status
            status = await harness.wait_state(executor, missing, "finished")
            assert status.exit_code != 0, status
        assert harness.read("runs") == "ran\n", "the engine retried the job"

    @_in_trio
    async def test_a_job_outlives_its_connection_and_is_not_duplicated(self, harness: Harness) -> None:
        job = harness.job("a", f"echo ran >> runs; {HOLD}")
        async with harness.connect() as executor:
            await harness.call(executor.submit, job)
            await harness.call(executor.submit, job)
            await harness.wait_file("runs")
            job_id = (await harness.wait_state(executor, job, "running")).job_id
            assert job_id, "a running job has no job_id"
        async with harness.connect() as executor:
            keys = await harness.call(executor.reattach, job.owner)
            assert list(keys) == [job.key], keys
            await harness.call(executor.submit, job)
            await harness.wait_state(executor, job, "running")
        harness.release()
        async with harness.submitted(job) as executor:
            status = await harness.wait_state(executor, job, "finished")
            assert (status.job_id, status.exit_code) == (job_id, 0), status
            keys = await harness.call(executor.reattach, job.owner)
            assert list(keys) == [job.key], "reattach must list a finished job until it is cleaned up"
            await harness.call(executor.submit, job)
        assert harness.read("runs") == "ran\n", "the job ran more than once"

    @_in_trio
    async def test_cancel_kills_the_process_group_of_one_job(self, harness: Harness) -> None:
        job = harness.job("a", 'trap "" TERM; "$1" -c "$2" & wait', self.python, STUBBORN_CHILD)
        bystander = harness.job("a-2", HOLD)
        async with harness.submitted(job, bystander):
            await harness.wait_file("locked")
            async with harness.connect() as successor:
                await harness.call(successor.reattach, job.owner)
                await harness.call(successor.cancel, job.owner, [job.key])
                await harness.call(successor.cancel, job.owner, [job.key])
                await harness.wait_state(successor, job, "finished")
                # SIGKILL is asynchronous, so the child may need a moment to exit.
                lock = harness.directory / "lock"
                await harness.call(trio.to_thread.run_sync, _is_locked, lock, until=lambda locked: not locked)
                await harness.wait_state(successor, bystander, "running")

    @_in_trio
    async def test_cancel_right_after_submit_is_confirmed(self, harness: Harness) -> None:
        job = harness.job("a", HOLD)
        async with harness.submitted(job) as executor:
            await harness.call(executor.cancel, job.owner, [job.key])
            await harness.wait_state(executor, job, "finished")

    @_in_trio
    async def test_other_owners_and_unknown_keys_do_not_affect_a_job(self, harness: Harness) -> None:
        job = harness.job("a", HOLD)
        async with harness.submitted(job) as executor:
            await harness.wait_state(executor, job, "running")
            listed = await harness.call(executor.reattach, job.owner[:-1])
            assert not listed, f"reattach listed the jobs of another owner: {listed}"
            for keys in ([], [f"{job.owner}-unknown"]):
                statuses = await harness.call(executor.watch, job.owner, keys, 0)
                assert not statuses, f"watch({keys}) reported {statuses}"
                await harness.call(executor.cancel, job.owner, keys)
                await harness.call(executor.clean_up, job.owner, keys)
            harness.release()
            status = await harness.wait_state(executor, job, "finished")
            assert status.exit_code == 0, status
