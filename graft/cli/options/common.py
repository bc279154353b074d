"""Options shared by several commands."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import click

from graft.cli.options.runs import StepName, Utf8String
from graft.errors import UsageError
from graft.use_cases.flows.loading import ALLOW_OUTSIDE


class SingleUseOption(click.Option):
    """An option that rejects repetition. By default, Click silently uses the last value."""

    def __init__(self, *names: Any, **settings: Any) -> None:
        settings["multiple"] = True
        super().__init__(*names, **settings)

    def process_value(self, ctx: click.Context, value: Any) -> str | None:
        values = super().process_value(ctx, value) or ()
        if len(values) > 1:
            raise UsageError(
                f"{self.opts[0]} takes one value, not {len(values)}: {', '.join(values)}",
                hint="start from a step upstream of all of them, or put them in one group",
            )
        return values[0] if values else None


def node_option[F: Callable[..., Any]](*names: str, help: str) -> Callable[[F], F]:
    """Add an option that takes one step."""
    return click.option(*names, cls=SingleUseOption, type=StepName(), metavar="NODE", help=help)


def reason_option[F: Callable[..., Any]](place: str = "the run's history") -> Callable[[F], F]:
    """Add `--reason`, passed to the command as `reason`."""
    return click.option(
        "--reason",
        default="",
        type=Utf8String(),
        metavar="TEXT",
        help=f"A reason to record in {place}, with your name.",
    )


outside_option = click.option(
    ALLOW_OUTSIDE, is_flag=True, help="Allow the flow to include files from outside its project."
)
