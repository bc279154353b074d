"""What stands in for the key of an uncached step, among the dependencies of the cached steps after it.

An uncached migration can change what a cached test finds in a database. Its result and its output files would be no
use: they may differ in every run, as a token does, and so would prevent all hits. Its inputs seldom do.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from graft.expressions.result_reads import variable_uses
from graft.plan.codec import encode_action
from graft.utilities.caches import cache_by_identity
from graft.worker.cache.values import digest_of
from graft.worker.inputs import trees_of

if TYPE_CHECKING:
    from graft.engine.driver.state.values import Values
    from graft.engine.records import Step
    from graft.plan import Node
    from graft.worker.cache.footprints import Footprint


def known_inputs(values: Values, node: Node, step: Step) -> bytes:
    """Return a digest of an uncached step's action, the params that it reads, and the files that it names."""
    from graft.worker.cache.footprints import decode_footprint

    files = _input_digests(decode_footprint(step.footprint) or ())
    params = {}
    if read := _params_read(node):
        declared, stored = values.lookup(step.run, step.scope, step.ordinal).stored_params()
        names = (param.name for param in declared if not param.secret and (param.name in read or None in read))
        params = {name: stored.get(name) for name in names}
    return digest_of((encode_action(node.action), params, files))


def _input_digests(footprint: Footprint) -> list[bytes]:
    """Return the digests of a step's inputs, except whole directories: it often prepares those for later outputs."""
    directories = tuple(
        f"{use.name}/".removeprefix("./") for use in footprint if use.kind == "listing" and not use.pattern
    )
    return [
        use.digest
        for use in footprint
        if not use.is_guess
        and (
            use.kind in ("script", "function")
            or (use.kind == "read" and not use.name.startswith(directories))
            or (use.kind == "tree" and use.pattern)
        )
    ]


@cache_by_identity
def _params_read(node: Node) -> set[object]:
    """Return the names of the params that a node's action or map reads. None stands for all of them."""
    trees = trees_of(node) + ([node.for_each.items] if node.for_each else [])
    return {path[0] if path else None for tree in trees for path, _ in variable_uses(tree, "params", False)}
