"""The files that give access to a project's engines, which jobs must not receive."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from graft.config.executors import project_files
from graft.config.loader import merge
from graft.config.sources import read_file

PATH_SETTINGS: Final = ("kubeconfig", "pod_template", "tls_cert", "tls_key")


def credential_files(base: Path, variables: Mapping[str, str]) -> Iterator[Path]:
    """Yield the project's `graft.toml` files, and the credentials that its executors refer to."""
    for file, keys in project_files(base):
        if file.name != "pyproject.toml":  # environments are built from it
            yield file
        settings = list(merge(read_file(str(file), None, under=keys))[0].items())
        for key, value in settings:
            if isinstance(value, dict):
                settings.extend(value.items())
            elif isinstance(value, str) and (key in PATH_SETTINGS or value.startswith("file:")):
                name = variables.get(value[4:], "") if value.startswith("env:") else value.removeprefix("file:")
                yield file.parent / os.path.expanduser(name)
