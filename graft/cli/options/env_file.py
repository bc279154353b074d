"""The `--env-file` option."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import partial

import click

from graft.usercode.environments import ENV_FILE_VARIABLE

ENV_FILE = "--env-file"


def load_env_files(ctx: click.Context, paths: Sequence[str], *, show_warnings: bool = False) -> None:
    """Set the variables of these files until the command finishes. Raises UsageError."""
    if not paths or ctx.resilient_parsing:
        return
    from graft.cli.render.terminal import warn
    from graft.use_cases.run_environment.env_files import read_env_files

    variables = read_env_files(paths, warn) if show_warnings else read_env_files(paths)
    variables[ENV_FILE_VARIABLE] = os.pathsep.join(map(os.path.abspath, paths))
    for name in variables.keys() - os.environ.keys():
        ctx.call_on_close(partial(os.environ.pop, name, None))
    ctx.call_on_close(partial(os.environ.update, {name: os.environ[name] for name in variables if name in os.environ}))
    os.environ.update(variables)


env_file_option = click.option(
    ENV_FILE,
    metavar="FILE",
    type=click.Path(readable=False),
    envvar=ENV_FILE_VARIABLE,
    multiple=True,
    is_eager=True,  # the file may set GRAFT_DATA or GRAFT_SERVER
    expose_value=False,
    callback=lambda ctx, _param, paths: load_env_files(ctx, paths, show_warnings=True),
    help=f"Read environment variables from FILE. May be repeated (env var: {ENV_FILE_VARIABLE}).",
)
