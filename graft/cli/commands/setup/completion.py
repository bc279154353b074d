"""`graft completion`: print a shell completion script."""

from __future__ import annotations

import os

import click
from click.shell_completion import (
    CompletionItem,
    ShellComplete,
    add_completion_class,
    get_completion_class,
    shell_complete,
)

from graft.cli.overview import COMPLETE_VAR
from graft.cli.render.terminal import out
from graft.errors import UsageError

SHELLS = ("bash", "zsh", "fish")


@click.command("completion")
@click.argument("shell", required=False, type=click.Choice(SHELLS))
def command(shell: str | None) -> None:
    """Print the completion script for a shell (default: $SHELL).

    \b
    bash   graft completion bash >> ~/.bashrc
    zsh    graft completion zsh  >> ~/.zshrc
    fish   graft completion fish > ~/.config/fish/completions/graft.fish

    Flow parameters are completed too: `graft run flow.toml --<TAB>`.
    """
    from graft.cli.app import cli

    name = shell or os.path.basename(os.environ.get("SHELL", ""))
    completion_class = get_completion_class(name) if name in SHELLS else None
    if completion_class is None:
        raise UsageError("cannot detect a supported shell from $SHELL", hint=f"graft completion {' | '.join(SHELLS)}")
    out(completion_class(cli, {}, "graft", COMPLETE_VAR).source())


class _FileFallback(ShellComplete):
    """A mixin that completes file names when Click has no candidates, since most arguments are paths."""

    def get_completions(self, args: list[str], incomplete: str) -> list[CompletionItem[str]]:
        return super().get_completions(args, incomplete) or [CompletionItem(incomplete, type="file")]


def complete(cli: click.Command, variable: str, instruction: str) -> int:
    """Handle a completion request such as `bash_complete`, received in the environment `variable`."""
    shell = instruction.partition("_")[0]
    known = get_completion_class(shell)
    if known is not None and not issubclass(known, _FileFallback):
        add_completion_class(type("OrFiles", (_FileFallback, known), {}), shell)
    return shell_complete(cli, {}, "graft", variable, instruction)
