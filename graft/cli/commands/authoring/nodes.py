"""`graft nodes`: list and describe node types."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from graft.cli.render.styles import Span, print_lines
from graft.cli.render.table import print_table
from graft.cli.render.terminal import note, out_json
from graft.errors import UsageError
from graft.plan.types import render_type
from graft.use_cases.flows.python_flows import NodeType, inspect_node_type

if TYPE_CHECKING:
    from graft.plan.signature import Signature

HEAD = ("NAME", "CODE", "PACKAGE", "DESCRIPTION")


@click.group("nodes")
def command() -> None:
    """Show the node types that a flow can use with `python = "NAME"`."""


@command.command("ls")
@click.option("--json", "as_json", is_flag=True, help="Print JSON Lines.")
def list_types(as_json: bool) -> None:
    """List the node types provided by installed packages."""
    from graft.usercode.forked_resolver import ForkedResolver
    from graft.usercode.registry import GROUP, registered_nodes

    with ForkedResolver() as apart:
        node_types = [inspect_node_type(entry, apart) for entry in registered_nodes().values()]
    if as_json:
        for entry in node_types:
            out_json(entry.record())
        return
    if not node_types:
        note(f'no node types are installed; packages register them under `[project.entry-points."{GROUP}"]`')
        return
    print_table(HEAD, [_row(entry) for entry in node_types], shrink_column=3)


@command.command("show")
@click.argument("name")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def show(name: str, as_json: bool) -> None:
    """Show the parameters and return type of a node type.

    NAME is a name from `ls`, or the `module:name` of a function or class importable from this directory.
    """
    from graft.usercode.forked_resolver import ForkedResolver
    from graft.usercode.registry import RegisteredNode, registered_nodes

    with ForkedResolver() as apart:
        node_type = inspect_node_type(registered_nodes().get(name, RegisteredNode(name, name, "")), apart)
    if node_type.signature is None:
        raise UsageError(node_type.problem, hint="`graft nodes ls` lists the installed node types")
    if as_json:
        out_json(node_type.record())
        return
    print_lines(_lines(node_type, node_type.signature))


def _row(node_type: NodeType) -> list[Span]:
    node = node_type.node
    return [
        (node.name, ""),
        (node.target, "dim"),
        (node.package, "dim"),
        (node_type.description, "red" if node_type.signature is None else ""),
    ]


def _lines(node_type: NodeType, signature: Signature) -> Iterator[list[Span]]:
    node = node_type.node
    yield [(node.name, "bold"), (f"  {node.target}  {node.package}" if node.target != node.name else "", "dim")]
    for line in signature.doc.splitlines():
        yield [(f"  {line}", "")]
    yield []
    widest = max((len(name) for name, _, _ in signature.params), default=0)
    takes = [
        f"{name.ljust(widest)}  {render_type(type_ or 'any')}{'' if required else '  (optional)'}"
        for name, type_, required in signature.params
    ]
    takes += ["anything"] if signature.accepts_any else [] if takes else ["nothing"]
    for number, text in enumerate(takes):
        yield [("with     " if number == 0 else " " * 9, "dim"), (text, "")]
    yield [("returns  ", "dim"), (render_type(signature.returns or "any"), "")]
