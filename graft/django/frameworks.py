"""The two implementations of Django's tasks framework: `django.tasks`, and its backport `django_tasks`.

They read the same setting, but share no class, exception or signal. A project on Django 6 has both if one of its
packages still imports the backport, so each task is served with the classes of its own.
"""

from __future__ import annotations

from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final

from django.utils.module_loading import import_string

NEEDS_FRAMEWORK: Final = "graft.django.Backend needs Django 6, or the package django-tasks 0.12 or later"


class Framework:
    """The names that a backend needs from one implementation."""

    def __init__(self, package: str, *, json_module: str) -> None:
        if not hasattr(import_module(package), "TaskResultStatus"):
            raise ImportError(f"{NEEDS_FRAMEWORK}: upgrade django-tasks")
        self.base: Any = import_module(f"{package}.base")
        self.signals: Any = import_module(f"{package}.signals")
        self.backends = import_string(f"{package}.task_backends")
        self.base_backend = import_string(f"{package}.backends.base.BaseTaskBackend")
        exceptions: Any = import_module(f"{package}.exceptions")
        # The latter is its name in django-tasks 0.12.
        self.invalid_task = getattr(exceptions, "InvalidTask", None) or exceptions.InvalidTaskError
        self.missing_result = exceptions.TaskResultDoesNotExist
        self.normalize_json = import_string(f"{json_module}.normalize_json")


def _find_frameworks() -> list[Framework]:
    frameworks = []
    if find_spec("django.tasks"):
        frameworks.append(Framework("django.tasks", json_module="django.utils.json"))
    if find_spec("django_tasks"):
        frameworks.append(Framework("django_tasks", json_module="django_tasks.utils"))
    if not frameworks:
        raise ImportError(f"{NEEDS_FRAMEWORK}: pip install django-tasks")
    return frameworks


FRAMEWORKS: Final = _find_frameworks()


def framework_of(task: object) -> Framework:
    """Return the implementation that has made a task. Raises TypeError if it is something else."""
    for framework in FRAMEWORKS:
        if isinstance(task, framework.base.Task):
            return framework
    raise TypeError(f"{task!r:.80} is not a task of Django's tasks framework")
