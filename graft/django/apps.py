"""The configuration that Django loads for `"graft.django"` in `INSTALLED_APPS`."""

from django.apps import AppConfig


class GraftConfig(AppConfig):  # type: ignore[misc]
    name = "graft.django"
    label = "graft"
