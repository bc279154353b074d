"""Runs the commands of the Graft on the import path in forks, so that a release is imported only once.

Each line of stdin is a JSON list of arguments. Each line of stdout is a JSON list of the exit code and the output.
The tests' fork server cannot do this, because it has imported this tree's Graft.
"""

import importlib
import json
import os
import pkgutil
import runpy
import sys
from contextlib import suppress

PRELOADED = ("graft.cli", "graft.client", "graft.transport", "graft.use_cases")


def preload(name):
    with suppress(ImportError):
        for module in pkgutil.iter_modules(getattr(importlib.import_module(name), "__path__", ()), f"{name}."):
            if not module.name.endswith(".__main__"):
                preload(module.name)


def serve():
    """Report that the imports are done, then fork for each command. Return its arguments only in the fork."""
    print("ready", flush=True)
    for line in sys.stdin:
        read, write = os.pipe()
        if (pid := os.fork()) == 0:
            os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
            os.dup2(write, 1)
            return json.loads(line)
        os.close(write)
        with open(read) as pipe:
            output = pipe.read()
        print(json.dumps([os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), output]), flush=True)
    sys.exit()


if __name__ == "__main__":
    for package in PRELOADED:
        preload(package)
    sys.argv[1:] = serve()
    runpy.run_module("graft", run_name="__main__", alter_sys=True)
