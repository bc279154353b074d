"""Starting programs where `posix_spawn` cannot create a session."""

import subprocess
import sys

PARENT = """
import os, signal, sys
from graft.worker.processes.supervisor import fork_session

signal.signal(signal.SIGHUP, signal.SIG_IGN)
child = b"import os, signal; print(os.getsid(0) == os.getpid(), signal.getsignal(1).name, os.sysconf('SC_OPEN_MAX'))"
os.waitpid(fork_session([os.fsencode(sys.executable), b"-c", child], dict(os.environb), (64, 64)), 0)
try:
    fork_session([b"no-such-program"], {}, (64, 64))
except FileNotFoundError:
    print("missing")
"""


def test_the_program_gets_a_session_default_signals_and_its_limit():
    assert subprocess.check_output([sys.executable, "-c", PARENT], text=True) == "True SIG_DFL 64\nmissing\n"
