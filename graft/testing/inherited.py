"""The environment when `graft.testing` was imported, which tells a developer's variables from those that tests set."""

from __future__ import annotations

import os
from typing import Final

INHERITED_ENVIRONMENT: Final = dict(os.environ)
