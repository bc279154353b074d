"""In-process compilation of Python flows."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from graft.plan.signature import SignatureResolver
from graft.programs.dag_builder import PythonTarget, build_in_process, inspection, python_target
from graft.usercode.signatures import signature
from graft_dsl import Compiled, compile_documents, to_toml
from graft_dsl.python.locations import WrittenDocument
from tests.support.signatures import fake_signatures

SECONDS = 600.0
INSPECTION = inspection()


def _build(target: PythonTarget) -> dict[str, WrittenDocument]:
    """Build a flow under a time limit that a busy machine cannot reach."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("graft.programs.dag_builder.BUILD_SECONDS", SECONDS)
        return build_in_process(target, SECONDS)


def compile_python(target: str) -> Compiled:
    """Compile `file.py` or `file.py:flow`, or raise InvalidFlow."""
    resolved = python_target(target)
    assert resolved is not None
    return compile_documents(_build(resolved), resolved.base, python=signature, flows=build_named)


def build_named(name: str, base: Path) -> tuple[dict[str, WrittenDocument], Path]:
    """Build a Python sub-flow for `compile_file`."""
    resolved = python_target(name, str(base))
    assert resolved is not None
    return _build(resolved), resolved.base


def exported(target: str) -> dict[str, str]:
    """Return the flow files that `graft export` would write, by name."""
    resolved = python_target(target)
    assert resolved is not None
    documents = _build(resolved)
    assert [document.problems for document in documents.values()] == [()] * len(documents)
    return {name: to_toml(document.table) for name, document in documents.items()}


def signatures_of(directory: Path) -> SignatureResolver:
    """Return a golden flow's signature resolver: the real one if the flow has a Python version."""
    return signature if (directory / "flow.py").exists() else fake_signatures


def forget(*modules: str) -> None:
    """Force the given modules to be reimported."""
    for name in modules:
        sys.modules.pop(name, None)
