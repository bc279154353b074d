"""A one-node Slurm cluster in a network namespace that has only a loopback interface.

The commands in `bin` enter that namespace. They also count calls, and let a test inject failures.
"""

import os
import shutil
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.waiting import until_sync

COMMANDS = ("sbatch", "scancel", "scontrol", "sinfo", "squeue")
CONFIGURATION = """\
ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
CommunicationParameters=NoInAddrAny,NoCtldInAddrAny
AuthInfo=socket={0}/munge.sock
StateSaveLocation={0}/state
SlurmdSpoolDir={0}/spool
SlurmctldPidFile={0}/controller.pid
SlurmdPidFile={0}/node.pid
ProctrackType=proctrack/linuxproc
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1
PreemptType=preempt/partition_prio
PreemptMode=CANCEL
KillWait=2
MessageTimeout=60
BatchStartTimeout=60
GresTypes=gpu
NodeName=localhost NodeAddr=127.0.0.1 CPUs=8 RealMemory=8000 Gres=gpu:1
PartitionName=main Nodes=ALL Default=YES
PartitionName=urgent Nodes=ALL PriorityTier=2
PartitionName=closed Nodes=ALL State=DOWN
"""
NETWORK = "hostname localhost; ip link set lo up; ip addr add 127.0.0.2/8 dev lo"  # Slurm needs a second address
WRAPPER = """\
#!/bin/sh
echo {name} >> {directory}/calls
real() {{ SLURM_CONF={directory}/slurm.conf {enter} {program} "$@"; }}
[ -e {directory}/{name}.fault ] && . {directory}/{name}.fault
real "$@"
"""


class Slurm:
    def __init__(self, directory):
        self.directory = directory
        self.path = f"{directory}/bin:{os.environ['PATH']}"

    def run(self, name, *arguments):
        return subprocess.check_output([self.directory / "bin" / name, *arguments], text=True).strip()

    def calls(self, name):
        return (self.directory / "calls").read_text().split().count(name)

    @contextmanager
    def fault(self, name, script):
        """Run a shell script before a command. It may call the command as `real`, and exit."""
        file = self.directory / f"{name}.fault"
        file.write_text(script)
        try:
            yield
        finally:
            file.unlink()

    def cancel_all(self):
        self.run("scancel", "--user=root")
        until_sync(lambda: not self.run("squeue", "--noheader"))


def is_available():
    return os.geteuid() == 0 and all(map(shutil.which, (*COMMANDS, "munged", "slurmctld", "slurmd", "ip")))


@contextmanager
def open_slurm():
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="slurm-", dir="/tmp")))
        directory.chmod(0o755)  # munged requires it
        for name in ("bin", "spool", "state"):
            (directory / name).mkdir()
        (directory / "slurm.conf").write_text(CONFIGURATION.format(directory))
        (directory / "gres.conf").write_text("Name=gpu File=/dev/null\n")
        variables = os.environ | {"SLURM_CONF": str(directory / "slurm.conf")}

        def start(*command):
            process = stack.enter_context(subprocess.Popen(command, env=variables, stdin=subprocess.DEVNULL))
            stack.callback(process.kill)
            return process

        subprocess.run(["mungekey", "--create", f"--keyfile={directory}/key"], check=True)
        files = " ".join(f"--{name}-file={directory}/{name}" for name in ("key", "pid", "seed"))
        munged = f"{NETWORK}; exec munged --foreground {files} --socket={directory}/munge.sock"
        enter = f"nsenter --net --uts --target={start('unshare', '--net', '--uts', 'sh', '-ec', munged).pid}"
        until_sync((directory / "munge.sock").exists)
        for name in COMMANDS:
            wrapper = directory / "bin" / name
            wrapper.write_text(WRAPPER.format(name=name, directory=directory, enter=enter, program=shutil.which(name)))
            wrapper.chmod(0o755)
        start(*enter.split(), "slurmctld", "-D")
        start(*enter.split(), "slurmd", "-D", "-N", "localhost")
        slurm = Slurm(directory)
        until_sync(lambda: slurm.run("sinfo", "--noheader", "--format=%T") == "idle")
        stack.callback(slurm.cancel_all)
        yield slurm
