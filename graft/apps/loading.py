"""Importing an app, or another object, that a command names as `module:attribute`."""

from __future__ import annotations

import importlib
import importlib.util
import os
import sys
from pathlib import Path
from typing import Any

from graft.apps.app import App
from graft.errors import UsageError
from graft.programs.start_up import import_error, set_up_django
from graft.utilities.suggestions import did_you_mean


def load_app(target: str, *, names_receivers: bool = False) -> App:
    """Import the app `module:attribute` or `file.py:attribute`, with all that a worker loads. Raises UsageError."""
    app = load_object(target)
    if not isinstance(app, App):
        raise UsageError(f"{target} is not a `graft.App`", hint='name the variable in `app = graft.App("shop")`')
    app._presence.load_modules(names_receivers=names_receivers)
    return app


def load_object(target: str) -> Any:
    """Import an object as a web server would, with the working directory on `sys.path`. Raises UsageError."""
    name, _, attribute = target.rpartition(":")
    directory = os.getcwd()
    if name.endswith(".py"):
        if not os.path.isfile(name):
            raise UsageError(f"there is no file {name}")
        directory, name = _module_of(Path(os.path.abspath(name)))
    if not all(part.isidentifier() for part in (*name.split("."), attribute)):
        raise UsageError(f"{target!r:.80} is not of the form MODULE:ATTRIBUTE", hint="for example, shop.flows:app")
    if directory not in sys.path:
        sys.path.insert(0, directory)
    set_up_django()
    try:
        module = importlib.import_module(name)
    except (Exception, SystemExit) as error:
        if isinstance(error, ModuleNotFoundError) and f"{name}.".startswith(f"{error.name}."):
            hint = f"searched {directory} and the environment of {sys.executable}"
            raise UsageError(f"there is no module {error.name}", hint=hint) from None
        raise import_error(name, error) from None
    if not hasattr(module, attribute):
        raise UsageError(f"{name} has no attribute `{attribute}`", hint=did_you_mean(attribute, vars(module)) or None)
    return getattr(module, attribute)


def _module_of(file: Path) -> tuple[str, str]:
    """Return the directory from which a file is imported, and its name as a module of the packages around it."""
    directory = file.parent
    name = file.stem
    while (directory / "__init__.py").is_file():
        name = f"{directory.name}.{name}"
        directory = directory.parent
    return str(directory), name.removesuffix(".__init__")
