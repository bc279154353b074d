"""A sweep of generated backlogs under rates: `python -m tests.rates --fresh --budget 1200`."""

import sys

from tests.promises.__main__ import main
from tests.rates.seeds import check_seed

if __name__ == "__main__":
    sys.exit(main("python -m tests.rates", check_seed))
