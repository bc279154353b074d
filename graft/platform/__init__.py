"""Operating system facilities that differ between Linux and macOS.

Other packages use only POSIX calls. The process supervisor imports `clocks` and `processes`, so they import very
little. `tests/platform` runs Graft with the Linux facilities removed.
"""

import sys

LINUX = sys.platform.startswith("linux")
