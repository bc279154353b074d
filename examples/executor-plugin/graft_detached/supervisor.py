"""Run one job in the background: `supervisor.py GRACE_SECONDS COMMAND...`, in the job's directory."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path


def supervise(command, grace_seconds):
    """Run a command until it exits or is cancelled, kill the rest of its process group, and return its exit code."""
    try:
        process = subprocess.Popen(command, process_group=0)
    except OSError as error:
        print(error, flush=True)
        return 127
    while process.poll() is None and not Path("cancel").exists():
        with suppress(subprocess.TimeoutExpired):
            process.wait(0.1)
    with suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal a group of zombies
        os.killpg(process.pid, signal.SIGTERM)
        with suppress(subprocess.TimeoutExpired):
            process.wait(grace_seconds)
        os.killpg(process.pid, signal.SIGKILL)
    return process.wait()


if __name__ == "__main__":
    Path("started").touch()
    if os.fork() == 0:
        exit_code = supervise(sys.argv[2:], float(sys.argv[1]))
        Path("exit_code").write_text(str(exit_code))
