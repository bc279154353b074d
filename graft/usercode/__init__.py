"""Importing, inspecting and calling the Python functions and classes that flows refer to.

Names are imported lazily, because many flows have no Python steps.
"""

from typing import TYPE_CHECKING

from graft.utilities.lazy_imports import lazy_exports

if TYPE_CHECKING:
    from graft.usercode.context import Context
    from graft.usercode.functions import ArgumentProblem, PythonFunction, resolve
    from graft.usercode.importer import TargetProblem, source_of
    from graft.usercode.node_result import Next, NodeResult
    from graft.usercode.signatures import signature
    from graft.usercode.skip import CannotStart, Skip

__all__ = [
    "ArgumentProblem",
    "CannotStart",
    "Context",
    "Next",
    "NodeResult",
    "PythonFunction",
    "Skip",
    "TargetProblem",
    "resolve",
    "signature",
    "source_of",
]
__getattr__ = lazy_exports(
    __name__,
    {
        "functions": ["ArgumentProblem", "PythonFunction", "resolve"],
        "skip": ["CannotStart", "Skip"],
        "context": ["Context"],
        "node_result": ["Next", "NodeResult"],
        "importer": ["TargetProblem", "source_of"],
        "signatures": ["signature"],
    },
)
