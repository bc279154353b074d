"""Dead code detection with vulture (`nox -s dead`).

Use by a test counts as use. `dead.toml` allows names that are used externally or by reflection; stale entries are
reported too.
"""

from __future__ import annotations

import sys
import tomllib
from pathlib import Path

from vulture import Vulture  # type: ignore[import-not-found, import-untyped, unused-ignore]

from tests.repository.rules import CODE, PACKAGES, ROOT

EXCEPTIONS = Path(__file__).with_name("dead.toml")
FOREIGN = ["*/transport/proto/*", "*/graft_dsl/templates/*"]
DECORATORS = ["@click.*", "@*.command"]


def main() -> int:
    used = {name for names in tomllib.loads(EXCEPTIONS.read_text()).values() for name in names}
    vulture = Vulture(ignore_names=["__getattr__", "__dir__", "_on_*"], ignore_decorators=DECORATORS)
    vulture.scavenge([str(ROOT / directory) for directory in CODE], exclude=FOREIGN)
    packages = tuple(str(ROOT / package) for package in PACKAGES)
    dead = [item for item in vulture.get_unused_code() if str(item.filename).startswith(packages)]
    for item in dead:
        if item.name not in used:
            print(f"{Path(item.filename).relative_to(ROOT)}:{item.first_lineno}: {item.typ} {item.name} is not used")
    for name in sorted(used - {item.name for item in dead}):
        print(f"{EXCEPTIONS.name}: {name} is used, or is gone: take it out")
    return int({item.name for item in dead} != used)


sys.exit(main())
