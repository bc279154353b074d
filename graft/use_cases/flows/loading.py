"""Resolving a FLOW argument and compiling it."""

from __future__ import annotations

import os
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from attrs import evolve

from graft.errors import InvalidFlow, UsageError
from graft.plan.actions import PythonAction
from graft.plan.calls import is_async
from graft.programs.dag_builder import python_target
from graft.programs.flow_files import TESTS_SUFFIX, find_flow
from graft.use_cases.files import read_error
from graft.use_cases.flows.app_flows import AppFlow, describe_app_flow
from graft.use_cases.flows.flow_environments import check_subflow_headers, flow_environment
from graft.use_cases.flows.python_flows import build, flow_builder, lazy_inspector

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from graft.plan import Plan
    from graft.plan.signature import Signature
    from graft.usercode.forked_resolver import ForkedResolver
    from graft_dsl import Compiled
    from graft_dsl.declarations import FlowDecl
    from graft_dsl.diagnostics import Diagnostic
    from graft_dsl.reader.sim_override import SimOverride

ALLOW_OUTSIDE = "--allow-outside"


def locate_flow(target: str) -> tuple[Path, Path]:
    """Return the directory and the file of a flow, without importing it. Raises UsageError."""
    if python_flow := python_target(target):
        return python_flow.base, python_flow.base / f"{python_flow.module.replace('.', '/')}.py"
    file = find_flow(target)
    return file.parent, file


def is_flow_file(word: str) -> bool:
    """Return whether an argument is a flow file rather than the name of a flow or schedule."""
    return word.partition(":")[0].lower().endswith((".toml", ".py"))


def is_deployed_name(target: str) -> bool:
    """Return whether FLOW can only be the name of a deployed flow. An existing path wins over a name."""
    from graft_dsl.grammar.names import FLOW_NAME

    return bool(FLOW_NAME.fullmatch(target)) and not is_flow_file(target) and not os.path.lexists(target)


def compile_flow(
    target: str,
    *,
    resolve_python: bool = True,
    splice: SimOverride | None = None,
    allow_outside: bool = False,
    imported: list[Path] | None = None,
    on_app_flow: Callable[[AppFlow], None] | None = None,
    check_tasks: Callable[[Path, str], list[Diagnostic]] | None = None,
) -> Compiled:
    """Compile the flow that `target` names.

    Args:
        target: A flow file, a directory, or a Python flow such as `module:flow`.
        resolve_python: Import the referenced Python functions to check their signatures.
        splice: A replacement for the flow's `[sim]` table.
        allow_outside: Allow including files from outside the project.
        imported: A list to which to add the files of the project's modules that compiling imported.
        on_app_flow: Receives the form in which to submit the flow, if it belongs to an app.
        check_tasks: Finds the problems of an async flow's tasks, given its directory and its module. It is called in
            the process that has imported them.

    Raises:
        UsageError: The file is missing or unreadable.
        InvalidFlow: The flow has errors.
    """
    import graft_dsl
    from graft_dsl.compiler import with_flow_paths

    if target.endswith(TESTS_SUFFIX):
        raise UsageError(f"{target} is a test file, not a flow", hint="run it with `graft test`")
    python_flow = python_target(target)
    path = find_flow(target) if python_flow is None else python_flow.base
    base, file = locate_flow(target)
    environment = cache(lambda: flow_environment(base, file))
    if resolve_python:
        environment()  # commands need it too, so report problems before a run starts

    # User modules may hang, exit or print on import, so a subprocess imports them. It starts on first use.
    with lazy_inspector(environment) as inspector:

        def signature(target: str, base: str) -> Signature:
            return inspector()(target, base)

        options: dict[str, Any] = {"splice": splice, "allow_outside": allow_outside, "flows": flow_builder(inspector)}
        options["python"] = signature if resolve_python else None
        try:
            if python_flow is None:
                compiled = graft_dsl.compile_file(path, **options)
            else:
                documents = build(python_flow, inspector())
                compiled = with_flow_paths(evolve(graft_dsl.compile_documents(documents, path, **options), path=file))
        except OSError as error:
            raise read_error(path, error) from error

        # These need the modules that compiling has imported, and so the same subprocess.
        if imported is not None and _has_python(compiled.plan):
            imported += _imported_files(inspector())
        if check_tasks is not None and any(map(is_async, compiled.plan.declared_blocks)):
            module = "" if python_flow is None else python_flow.module
            problems = inspector().call(check_tasks, compiled.base, module, description="checking its tasks")
            compiled = with_diagnostics(compiled, problems)
        if on_app_flow is not None and python_flow is not None and compiled.app:
            on_app_flow(describe_app_flow(python_flow, compiled.plan.name, inspector()))
    if resolve_python:
        check_subflow_headers(_subflow_files(compiled.declared), file, environment())
    return compiled


def with_diagnostics(compiled: Compiled, diagnostics: list[Diagnostic]) -> Compiled:
    """Add warnings to a compiled flow. Raises InvalidFlow if there is an error among them."""
    if any(diagnostic.severity == "error" for diagnostic in diagnostics):
        raise InvalidFlow(f"the flow {compiled.plan.name} has errors", tuple(diagnostics))
    return evolve(compiled, warnings=(*compiled.warnings, *diagnostics))


def _has_python(plan: Plan) -> bool:
    from graft.plan.migration import nodes_of

    return any(isinstance(node.action, PythonAction) for block in plan.declared_blocks for node in nodes_of(block))


def _imported_files(resolver: ForkedResolver) -> list[Path]:
    """Return the project's modules that the resolver's process has imported, and did not inherit from this one."""
    from graft.usercode.source_tracking import modules_in

    locations = set(resolver.call(modules_in, "", description="listing the imported modules").values())
    return [Path(location) for location in locations - set(modules_in("").values()) if os.path.isfile(location)]


def _subflow_files(root: FlowDecl) -> Iterator[Path]:
    flows = [root]
    for flow in flows:
        for node in flow.nodes():
            if node.flow is not None and node.flow not in flows:
                flows.append(node.flow)
                document = getattr(node.flow.source, "document", None)  # of a Python flow
                yield Path(document.places[()].file) if document else flow.base / node.keys["flow"]


def short_secret_warnings(plan: Plan, base: Path, params: Mapping[str, Any] | None = None) -> list[str]:
    """Return a warning for each known secret that is too short to be masked in output."""
    secrets = (secret for block in plan.blocks for secret in block.secrets)
    declared = {secret.name: secret for secret in secrets if secret.name == secret.declared_name}
    secret_params = {param.name: (params or {}).get(param.name) for param in plan.root.params if param.secret}
    if not declared and not secret_params:
        return []
    from graft.worker.logs.redaction import is_too_short, unredacted_warning
    from graft.worker.secrets import SecretResolver

    warnings = [
        unredacted_warning(f"the secret param {name}", value)
        for name, value in secret_params.items()
        if isinstance(value, str) and value and is_too_short(value)
    ]
    return [*SecretResolver().redaction_warnings(declared, base), *warnings]


def flow_name(flow: str) -> str:
    """Return the name of a flow, given its name or its file."""
    if not is_flow_file(flow) and not Path(flow).is_dir():
        return flow
    return compile_flow(flow, resolve_python=False, allow_outside=True).plan.name
