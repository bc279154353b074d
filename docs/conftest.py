"""Sybil configuration that runs the manual's code blocks as tests.

Each page runs top to bottom in a temporary directory that contains a copy of `examples/`.

=======================  ===============================================================================
``sh``                   runs in bash and must exit with 0, or with N for ``sh exit=N``
``sh stdout``            likewise, but only its stdout is compared, without the progress on stderr
``sh terminal``          runs in the background, as if in a second terminal
``sh until=TEXT``        likewise, but the next block waits until this one prints TEXT
``sh not-run``           is skipped
``text``                 must match the previous ``sh`` block's output; `…` is a wildcard
``LANGUAGE file=PATH``   is written to PATH
``toml config``          must pass `graft config check`
``<!-- test: CMD -->``   runs unseen, in place of what a reader does by hand, such as editing or waiting
=======================  ===============================================================================

Other blocks are ignored. `$TERMINAL_1` is the process group of the first background block, and so on.
At the end of the page, background blocks receive SIGINT, then SIGKILL if necessary.
`graft`, `python` and `pytest` run in the tests' fork server, except in blocks that use `&` or `timeout`.
"""

from __future__ import annotations

import fcntl
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir
from textwrap import dedent
from typing import Any

from sybil import Document, Example, Region, Sybil
from sybil.parsers.markdown.lexers import RawFencedCodeBlockLexer

from tests.support.forking import SCRIPT, enable_forking, forked, graft_script
from tests.support.forking.client import FORK_VARIABLE
from tests.support.processes import kill_marked

ROOT = Path(__file__).resolve().parent.parent
TIMEOUT_SECONDS = 600  # only for blocks that hang
STOP_SECONDS = 20
SHELL = ["bash", "-euo", "pipefail", "-c"]
JOB_CONTROL = re.compile(r"(?<![&>])&(?![&>])|(?<![\w-])timeout ")
FIXED_PORT = re.compile(r"127\.0\.0\.1:\d{4}")
HIDDEN_COMMAND = re.compile(r"^ *<!-- test: (.+?) -->$", re.MULTILINE | re.DOTALL)
FORKING_BIN = ".venv/forking-bin"  # in each page's directory
PYTEST_OPTIONS = [
    # A reader has none of these plugins, and importing them takes seconds.
    *(f"-pno:{plugin}" for plugin in ("hypothesispytest", "schemathesis", "xdist", "xdist.looponfail")),
    # A fork has imported Graft before pytest starts.
    "-Wignore:Module already imported:pytest.PytestAssertRewriteWarning",
]
fences = RawFencedCodeBlockLexer(re.compile(r"(?P<language>\w+)[ \t]*(?P<attributes>[^\n]*)\n"))


def pytest_configure(config: Any) -> None:
    enable_forking(config)


def parse_blocks(document: Document) -> Iterator[Region]:
    for region in fences(document):
        language, attributes = region.lexemes["language"], region.lexemes["attributes"]
        region.parsed = region.lexemes["source"]
        if attributes.startswith("file="):
            region.evaluator = write_file
        elif language == "sh" and (attributes == "terminal" or attributes.startswith("until=")):
            region.evaluator = open_terminal
        elif language == "toml" and attributes == "config":
            region.evaluator = check_config
        elif language == "sh" and attributes != "not-run":
            region.evaluator = run_shell
        elif language == "text" and not attributes:
            region.evaluator = compare_output
        else:
            continue
        yield region


def parse_hidden_commands(document: Document) -> Iterator[Region]:
    for match in HIDDEN_COMMAND.finditer(document.text):
        yield Region(match.start(), match.end(), match[1], run_shell, lexemes={"attributes": ""})


def write_file(example: Example) -> None:
    path = example.namespace["directory"] / example.region.lexemes["attributes"].removeprefix("file=")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(example.parsed, encoding="utf-8")


def may_fork(example: Example) -> bool:
    return not JOB_CONTROL.search(example.parsed)


def run_shell(example: Example) -> None:
    attributes = example.region.lexemes["attributes"]
    stdout_only = attributes.startswith("stdout")
    expected = int(attributes.removeprefix("stdout").strip().removeprefix("exit=") or 0)
    environment = make_environment(example.namespace["directory"], fork=may_fork(example))
    for number, (process, _) in enumerate(example.namespace["terminals"], start=1):
        environment[f"TERMINAL_{number}"] = str(process.pid)
    result = subprocess.run(
        [*SHELL, example.parsed],
        cwd=example.namespace["directory"],
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE if stdout_only else subprocess.STDOUT,
        timeout=TIMEOUT_SECONDS,
        text=True,
    )
    example.namespace["output"] = result.stdout
    if result.returncode != expected:
        raise AssertionError(
            f"exit code {result.returncode}, expected {expected}:\n{result.stderr or ''}{result.stdout}"
        )


def open_terminal(example: Example) -> None:
    """Start a block in a new process group, and wait for its expected output."""
    directory, terminals = example.namespace["directory"], example.namespace["terminals"]
    if not terminals and FIXED_PORT.search(example.document.text):
        lock = Path(gettempdir(), f"graft-docs-{os.getuid()}-{Path(example.path).stem}.lock")
        example.namespace["lock"] = lock.open("w")
        fcntl.flock(example.namespace["lock"], fcntl.LOCK_EX)  # another test run may be on the same page
    path = Path(example.namespace["temporary"].name + f".terminal-{len(terminals)}")
    with path.open("w") as output:
        process = subprocess.Popen(
            [*SHELL, example.parsed],
            cwd=directory,
            env=make_environment(directory, fork=may_fork(example)),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    terminals.append((process, path))
    expected = example.region.lexemes["attributes"].removeprefix("terminal").removeprefix("until=")
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while expected not in path.read_text():
        if time.monotonic() > deadline or process.poll() is not None:
            raise AssertionError(
                f"expected output containing {expected!r} (exit code {process.poll()}):\n{path.read_text()}"
            )
        time.sleep(0.1)


def close_terminal(process: subprocess.Popen[bytes]) -> None:
    for signum in (signal.SIGINT, signal.SIGKILL):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signum)
        with suppress(subprocess.TimeoutExpired):
            process.wait(STOP_SECONDS)
            return


def check_config(example: Example) -> None:
    """Check that `graft config check` accepts the block without warnings."""
    with TemporaryDirectory() as directory:
        for name in re.findall(r'"file:([\w.-]+)"', example.parsed):  # created earlier on the page
            Path(directory, name).symlink_to(example.namespace["directory"] / name)
        (Path(directory) / "graft.toml").write_text(example.parsed, encoding="utf-8")
        result = subprocess.run(
            ["graft", "config", "check", "--no-certs", "graft.toml"],
            cwd=directory,
            env=make_environment(Path(directory)),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=TIMEOUT_SECONDS,
            text=True,
        )
    if result.stdout != "graft.toml: ok\n":
        raise AssertionError(result.stdout)


def compare_output(example: Example) -> None:
    expected, actual = example.parsed.strip(), dedent(example.namespace["output"]).strip()
    pattern = ".*".join(map(re.escape, expected.split("…")))
    if re.fullmatch(pattern, actual, re.DOTALL) is None:
        raise AssertionError(f"expected:\n{expected}\n\ngot:\n{actual}")


def make_environment(home: Path, fork: bool = True) -> dict[str, str]:
    inherited = {
        name: value for name, value in os.environ.items() if not name.startswith(("GRAFT", "PYTHON", "PYTEST"))
    }
    directories = [home / FORKING_BIN, graft_script().parent, SCRIPT.parent, os.environ["PATH"]]
    return inherited | {
        "PATH": os.pathsep.join(dict.fromkeys(map(str, directories))),
        FORK_VARIABLE: str(int(fork)),
        "GRAFT_IMPORT_SECONDS": str(TIMEOUT_SECONDS),
        "GRAFT_STORAGE__SYNC_STEPS": "false",  # A step would flush the files of all concurrent tests.
        "HOME": str(home),
        "NO_COLOR": "1",
        "COLUMNS": "100",
        "LC_ALL": "C.UTF-8",
        # By default, pytest deletes the temporary files of the machine's earlier test runs, which can take minutes.
        "PYTEST_ADDOPTS": shlex.join([f"--basetemp={home / '.pytest'}", *PYTEST_OPTIONS]),
    }


def write_forking_scripts(directory: Path) -> None:
    """Write the commands `python` and `pytest`, which start new interpreters only if forking is off."""
    directory.mkdir()
    for name, arguments in {"python": [], "pytest": [SCRIPT.with_name("pytest")]}.items():
        script = directory / name
        script.write_text(f'#!/bin/sh\nexec {shlex.join(forked([sys.executable, *arguments]))} "$@"\n')
        script.chmod(0o700)


def set_up(namespace: dict[str, Any]) -> None:
    namespace["temporary"] = TemporaryDirectory(prefix="graft-docs-")
    namespace["directory"] = Path(namespace["temporary"].name)
    namespace["terminals"] = []
    (namespace["directory"] / ".venv").mkdir()  # as in the installation instructions
    (namespace["directory"] / ".venv" / "bin").symlink_to(SCRIPT.parent)
    write_forking_scripts(namespace["directory"] / FORKING_BIN)
    shutil.copytree(ROOT / "examples", namespace["directory"] / "examples", ignore=shutil.ignore_patterns("out"))


def tear_down(namespace: dict[str, Any]) -> None:
    for process, path in reversed(namespace["terminals"]):
        close_terminal(process)
        path.unlink()
    kill_marked(f"HOME={namespace['directory']}\0")  # a background process could write during the clean-up
    if "lock" in namespace:
        namespace["lock"].close()
    namespace["temporary"].cleanup()


pytest_collect_file = Sybil(
    parsers=[parse_blocks, parse_hidden_commands],
    patterns=["*.md"],
    setup=set_up,
    teardown=tear_down,
).pytest()
