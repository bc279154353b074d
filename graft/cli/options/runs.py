"""Arguments and options shared by the commands that operate on runs."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from graft.api.json_records import walk_steps
from graft.api.repairs import STALE_VARIABLE
from graft.cli.options.location import add_options
from graft.errors import GraftError
from graft.namespaces import DEFAULT_NAMESPACE
from graft.use_cases.connections.data_directory import require_data_directory
from graft.use_cases.connections.location import DEFAULT_DATA_DIRECTORY, Location

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

MAX_COMPLETIONS = 50


bundle_option = click.option(
    "--no-bundle",
    is_flag=True,
    help="With --server: do not upload the flow directory. It must exist at the same path on the members.",
)

if TYPE_CHECKING:
    TextType = click.ParamType[str]
else:  # ParamType is not generic before click 8.3
    TextType = click.ParamType


class Utf8String(TextType):
    """A string that is stored with a run. It must be UTF-8, although the shell can pass arbitrary bytes."""

    name = "text"
    description = "the text"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            value.encode()
        except UnicodeEncodeError:
            self.fail(f"{self.description} must be valid UTF-8, got {value!r}", param, ctx)
        return value


class RunName(Utf8String):
    """The RUN argument, with shell completion of recent run ids."""

    name = "run"
    description = "the name of a run"

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem[str]]:
        from click.shell_completion import CompletionItem

        from graft.cli.read_session import read

        try:
            newest = read(_completed_location(ctx), lambda source: source.list(MAX_COMPLETIONS))
        except GraftError, OSError:
            return []
        return [
            CompletionItem(run.run_id, help=f"{run.name}, {run.status}")
            for run in newest
            if run.run_id.startswith(incomplete)
        ]


def _completed_location(ctx: click.Context) -> Location:
    data = require_data_directory(ctx.params.get("data") or DEFAULT_DATA_DIRECTORY)
    return Location(str(data), namespace=ctx.params.get("namespace") or DEFAULT_NAMESPACE)


force_option = click.option(
    "--force",
    is_flag=True,
    help="Retry although an async flow's cleanup may have reversed a kept step, or the flow's file has changed the "
    "failed step.",
)
digest_option = click.option(
    "--plan-digest",
    metavar="DIGEST",
    default="",
    help="Run nothing unless the plan is the previewed one with this digest.",
)


def run_argument[F: Callable[..., Any]](*, required: bool = True) -> Callable[[F], F]:
    """Add the RUN argument, passed as `run`."""
    return click.argument("run", metavar="RUN" if required else "[RUN]", required=required, type=RunName())


def runs_argument[F: Callable[..., Any]](*, required: bool = True) -> Callable[[F], F]:
    """Add the RUN arguments, passed as `runs`."""
    metavar = "RUN..." if required else "[RUN...]"
    return click.argument("runs", metavar=metavar, nargs=-1, required=required, type=RunName())


stale_option = click.option(
    "--stale",
    type=click.Choice(["rerun", "keep", "fail"]),
    envvar=STALE_VARIABLE,
    help="What to do about finished steps whose files or variables have changed.",
)


def continuing_options[F: Callable[..., Any]](command: F) -> F:
    """Add --plan, --no-wait and --json to a command that continues a run."""
    plan = click.option("--plan", "plan_only", is_flag=True, help="Print what would happen without doing it.")
    return plan(waiting_options(command))


def waiting_options[F: Callable[..., Any]](command: F) -> F:
    """Add --no-wait and --json to a command that may continue a run in this process."""
    return add_options(
        command,
        click.option("--no-wait", is_flag=True, help="Do not wait for timers: exit 3 when only waiting steps remain."),
        click.option("--json", "as_json", is_flag=True, help="Print events and the result as JSON Lines."),
    )


class StepName(TextType):
    """A step name, completed from the preceding RUN or FLOW argument."""

    name = "step"

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem[str]]:
        try:
            names = _steps_before(ctx)
        except GraftError, OSError:
            return []
        from click.shell_completion import CompletionItem

        return [CompletionItem(name) for name in names if name.startswith(incomplete)][:MAX_COMPLETIONS]


def _steps_before(ctx: click.Context) -> list[str]:
    from graft.cli.options.flow_command import COMPILED
    from graft.cli.read_session import read
    from graft.use_cases.operations.runs import find_run

    if COMPILED in ctx.meta:
        return [node.name for node in ctx.meta[COMPILED].plan.root.nodes]
    run = ctx.params.get("run") or next(iter(ctx.args), None)  # in `args` if an option still lacks its value
    if not run:
        return []
    view = read(_completed_location(ctx), lambda source: find_run(source, run))
    return [step.path for step in walk_steps(view.steps)]
