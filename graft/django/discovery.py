"""The parts of an app that a project's settings name: modules of its installed applications, and task backends."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from importlib import import_module
from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string, module_has_submodule

from graft.errors import InvalidFlow, UsageError
from graft.programs.start_up import import_error
from graft.use_cases.flows.flow_objects import compile_object
from graft_dsl.python.steps import FlowFunction

DEFAULT_MODULES: Final = ("tasks", "flows")


def parse_discover(discover: object) -> tuple[str, ...]:
    """Return the names of the modules to import. Raises UsageError."""
    if isinstance(discover, bool):
        return DEFAULT_MODULES if discover else ()
    if isinstance(discover, (list, tuple)) and all(map(_is_module_name, discover)):
        return tuple(discover)
    raise UsageError(f'`discover` must be True or a list of module names, such as ["tasks"], not {discover!r:.80}')


def _is_module_name(name: object) -> bool:
    return isinstance(name, str) and all(part.isidentifier() for part in name.split("."))


def import_modules(names: Sequence[str]) -> None:
    """Import these modules of each installed application that has them. Raises UsageError if one fails."""
    for config in apps.get_app_configs():
        for name in names:
            module = f"{config.name}.{name}"
            try:
                if module_has_submodule(config.module, name):
                    import_module(module)
            except Exception as error:
                raise import_error(module, error) from error


def declare_backends(app: Any) -> None:
    """Declare the queues of the backends in the setting `TASKS` that name an app. Raises UsageError."""
    for alias, params in _task_settings().items():
        try:
            backend_class = import_string(params["BACKEND"])
            # The package imports our backend lazily, so there may be no class to compare with.
            if getattr(backend_class, "runs_on_graft", False) and (backend := backend_class(alias, params)).app is app:
                backend.app._cover_task_modules(backend.app_module)
                # Compiling here blames an invalid option on the setting, instead of on a line of Graft.
                for task in backend.declare_queues().values():
                    _compile_once(task.flow)
        except InvalidFlow as error:
            problem: Any = error.diagnostics[0]
            raise UsageError(f"TASKS[{alias!r}]: {problem.message}", hint=problem.suggestion) from None
        except ImportError as error:
            raise UsageError(f"TASKS[{alias!r}]: {error}") from None
        except ImproperlyConfigured as error:
            raise UsageError(str(error)) from None


@cache
def _compile_once(flow: FlowFunction) -> None:
    """Compile the task of a queue, whose options never change. Every test declares the backends again."""
    compile_object(flow)


def _task_settings() -> dict[str, Any]:
    """Return the backends by alias. Before Django 6, a project may use the name `TASKS` for something else."""
    setting = getattr(settings, "TASKS", None)
    if not isinstance(setting, dict):
        return {}
    return {alias: params for alias, params in setting.items() if isinstance(params, dict) and "BACKEND" in params}
