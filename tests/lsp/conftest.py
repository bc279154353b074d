"""The fixtures that the language server shares with the command line."""

from tests.cli.conftest import write  # noqa: F401
