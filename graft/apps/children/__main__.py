"""The entry point of a child that is a new interpreter: `python -m graft.apps.children`, with a socket as stdin."""

from __future__ import annotations

import sys

from graft.apps.app import App
from graft.apps.children.messages import Setup
from graft.apps.children.serving import serve_parent
from graft.apps.loading import load_app
from graft.errors import GraftError
from graft.platform.system import tune_memory
from graft.worker.hosts.__main__ import install_signal_handlers, take_channel


def _import_app(setup: Setup) -> App:
    sys.path[:] = setup.import_path
    app = load_app(setup.target)
    if app._code_digest() != setup.code_digest:
        raise GraftError("the files of the flows, or Graft's version, have changed since the worker started")
    if app.release != setup.release:
        raise GraftError(f"importing the app again gave the release {app.release} instead of {setup.release}")
    return app


def main() -> int:
    install_signal_handlers()
    tune_memory()
    return serve_parent(take_channel(), _import_app)


if __name__ == "__main__":
    sys.exit(main())
