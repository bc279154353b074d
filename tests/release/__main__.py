"""The program behind `nox -s release`. See README.md."""

import sys
from pathlib import Path

from tests.release.runner import main
from tests.release.stages import STAGES

sys.exit(main(sys.argv[1:], STAGES, Path(__file__).resolve().parents[2]))
