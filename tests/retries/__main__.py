"""A sweep of generated retries of async flows: `python -m tests.retries --fresh --budget 1200`."""

import sys

from tests.promises.__main__ import main
from tests.retries.seeds import check_seed

if __name__ == "__main__":
    sys.exit(main("python -m tests.retries", check_seed))
