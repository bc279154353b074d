"""The configuration that Django loads for `"graft.django"` in `INSTALLED_APPS`."""

from django.apps import AppConfig
from django.core import checks

from graft.django.checks import check_outboxes


class GraftConfig(AppConfig):  # type: ignore[misc]
    name = "graft.django"
    label = "graft"

    def ready(self) -> None:
        checks.register(check_outboxes)
