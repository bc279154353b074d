"""The root command, which imports each subcommand on demand."""

from __future__ import annotations

from importlib import import_module

import click

from graft.cli.overview import COMMANDS, PURPOSE, SECTIONS, VERSION, overview
from graft.errors import UsageError
from graft.utilities.suggestions import closest

PACKAGES = ("execution", "inspection", "inspection", "authoring", "cluster", "setup")
"""The subpackage of `graft.cli.commands` for each of `SECTIONS`."""

SHARED_MODULES = {
    "reject": "approve",
    "signal": "approve",
    "request": "approve",
    "stream": "state",
    "unpause": "pause",
    "choose-keys": "pause",
    "cancel": "pause",
    "retry": "resume",
    "resolve": "resume",
    "events": "logs",
    "export": "fmt",
    "prune": "rm",
    "backfill": "schedule",
    "schema": "lsp",
    "restore": "backup",
    "snapshot": "backup",
    "compact": "doctor",
    "status": "member",
}
"""Commands that are defined in the module of a related command."""

ALIASES: dict[str, str] = {
    "ls": "runs",
    "list": "runs",
    "ps": "runs",
    "log": "logs",
    "init": "new",
    "create": "new",
    "start": "run",
    "trigger": "run",
    "exec": "run",
    "execute": "run",
    "apply": "run",
    "submit": "run --detach",
    "rerun": "retry",
    "describe": "show RUN",
    "inspect": "show RUN",
    "get": "show RUN",
    "info": "show RUN",
    "history": "events RUN",
    "tail": "logs -f RUN",
    "cluster": "member",
    "abort": "cancel",
    "terminate": "cancel",
    "stop": "cancel",
    "kill": "cancel",
    "format": "fmt",
    "lint": "check",
    "validate": "check",
    "plot": "graph",
    "dashboard": "ui",
    "web": "ui",
    "version": "--version",
}
"""Names that other tools use. They are suggested, never accepted."""


class LazyGroup(click.Group):
    """A group that imports a command's module when the command is looked up."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        package = next(package for package, names in zip(PACKAGES, SECTIONS.values(), strict=True) if cmd_name in names)
        module = import_module(f"graft.cli.commands.{package}.{SHARED_MODULES.get(cmd_name, cmd_name)}")
        return next(item for item in vars(module).values() if isinstance(item, click.Command) and item.name == cmd_name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = args[0]
        if name not in COMMANDS and not name.startswith("-") and not ctx.resilient_parsing:
            raise unknown_command(name)
        return super().resolve_command(ctx, args)

    def get_help(self, ctx: click.Context) -> str:
        return overview()


def unknown_command(name: str) -> UsageError:
    """Return an error that suggests the closest command or alias."""
    if name.lower().endswith((".toml", ".py")):
        return UsageError(f"unknown command `{name}`", hint=f"did you mean `graft run {name}`?")
    close = closest(name, COMMANDS)
    guess = ALIASES.get(name) or (close[0] if close else None)
    hint = f"did you mean `graft {guess}`?" if guess else "`graft --help` lists the commands"
    return UsageError(f"unknown command `{name}`", hint=hint)


def _print_version(ctx: click.Context, _param: click.Parameter, requested: bool) -> None:
    if requested and not ctx.resilient_parsing:
        import platform

        from graft.version import __version__

        click.echo(f"graft {__version__} (Python {platform.python_version()})")
        ctx.exit()


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"]}, help=PURPOSE)
@click.option("--version", is_flag=True, is_eager=True, expose_value=False, callback=_print_version, help=VERSION)
def cli() -> None: ...
