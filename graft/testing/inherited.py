"""The environment when `graft.testing` was imported, which tells a developer's variables from those that tests set."""

import os
from typing import Final

INHERITED_ENVIRONMENT: Final = dict(os.environ)
