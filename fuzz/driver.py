"""`python -m fuzz.driver NAME CORPUS …`: one target under atheris, with the coverage of Graft's own code.

The other arguments are libFuzzer's. `python -m fuzz` starts it with a corpus.
"""

from __future__ import annotations

import sys
from random import Random

import atheris

BY_VALUE = 0.8  # of the changes, where a target has a mutator; the others change bytes


def main() -> None:
    with atheris.instrument_imports(include=["graft", "graft_dsl", "fuzz"], exclude=["fuzz.mutators"]):
        from fuzz.mutators import MUTATORS, mutated
        from fuzz.targets import TARGETS
    program, name, *rest = sys.argv

    def mutate(data: bytes, most: int, seed: int) -> bytes:
        dice = Random(seed)
        changed = mutated(name, data, dice) if dice.random() < BY_VALUE else None
        return changed if changed is not None and len(changed) <= most else bytes(atheris.Mutate(data, most))

    atheris.Setup([program, *rest], TARGETS[name], **({"custom_mutator": mutate} if name in MUTATORS else {}))
    atheris.Fuzz()


if __name__ == "__main__":
    main()
