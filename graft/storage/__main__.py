"""The standalone integrity check: `python -m graft.storage DIRECTORY`."""

from __future__ import annotations

import sys

from graft.storage.check import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
