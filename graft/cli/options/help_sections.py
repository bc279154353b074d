"""Headings for the help of a command that has many options."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import click

LOCATION_FLAGS: Final = (
    "--data",
    "--server",
    "--tls-ca",
    "--tls-cert",
    "--tls-key",
    "--no-tls",
    "--namespace",
    "--env-file",
)


class SectionedCommand(click.Command):
    """A command whose help lists its everyday options first, and then the flags in `sections` under their headings."""

    def __init__(self, *args: Any, sections: Mapping[str, Sequence[str]] | None = None, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._sections = {**(sections or {}), "Data directory, cluster and environment": LOCATION_FLAGS}

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_sections(ctx, formatter, self.get_params(ctx))

    def format_sections(
        self, ctx: click.Context, formatter: click.HelpFormatter, params: Iterable[click.Parameter]
    ) -> None:
        titles = {flag: title for title, flags in self._sections.items() for flag in flags}
        rows: dict[str, list[tuple[str, str]]] = {title: [] for title in ("Options", *self._sections)}
        for param in params:
            if isinstance(param, click.Option) and (record := param.get_help_record(ctx)) is not None:
                rows[titles.get(param.opts[0], "Options")].append(record)
        for title, records in rows.items():
            if records:
                with formatter.section(title):
                    formatter.write_dl(records)
