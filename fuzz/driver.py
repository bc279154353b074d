"""`python -m fuzz.driver NAME CORPUS …`: one target under atheris, with the coverage of Graft's own code.

`--minutes N` ends it after that much processor time. The other arguments are libFuzzer's. `python -m fuzz` starts it
with a corpus.
"""

from __future__ import annotations

import argparse
import signal
import sys
from random import Random

import atheris

BY_VALUE = 0.8  # of the changes, where a target has a mutator; the others change bytes


def end_after(minutes: float) -> None:
    """libFuzzer's own limit goes by the clock, so a busy machine would cut the work short. SIGUSR1 ends it in order."""
    signal.signal(signal.SIGPROF, lambda *_: signal.raise_signal(signal.SIGUSR1))
    signal.setitimer(signal.ITIMER_PROF, minutes * 60)


def main() -> None:
    with atheris.instrument_imports(include=["graft", "graft_dsl", "fuzz"], exclude=["fuzz.mutators"]):
        from fuzz.mutators import MUTATORS, mutated
        from fuzz.targets import TARGETS
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--minutes", type=float, default=0)
    given, (name, *rest) = parser.parse_known_args()

    def mutate(data: bytes, most: int, seed: int) -> bytes:
        dice = Random(seed)
        changed = mutated(name, data, dice) if dice.random() < BY_VALUE else None
        return changed if changed is not None and len(changed) <= most else bytes(atheris.Mutate(data, most))

    atheris.Setup([sys.argv[0], *rest], TARGETS[name], **({"custom_mutator": mutate} if name in MUTATORS else {}))
    end_after(given.minutes)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
