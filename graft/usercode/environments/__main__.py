"""Selection of an environment in another interpreter: a `Declaration` on stdin, a `Response` on stdout, as JSON."""

from __future__ import annotations

import sys

import msgspec

from graft.errors import UsageError
from graft.usercode.environments.declarations import Declaration
from graft.usercode.environments.selection import PythonEnvironment, select_environment

Response = PythonEnvironment | tuple[str, str | None]  # the message and hint of an error


def main() -> None:
    declaration = msgspec.json.decode(sys.stdin.buffer.read(), type=Declaration)
    response: Response
    try:
        response = select_environment(declaration)
    except UsageError as error:
        response = error.message, error.hint
    sys.stdout.buffer.write(b"\n" + msgspec.json.encode(response))  # a `sitecustomize` may have printed something


if __name__ == "__main__":
    main()
