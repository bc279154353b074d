"""Async runs that a release left waiting finish under this tree, with the results that the release would give.

Their flows are in `async_project/histories.py`. A failure here means that a change strands runs across an upgrade:
apply it only to histories of a later `HISTORY_VERSION`.
"""

import pytest
import trio

from tests.compatibility.async_histories import (
    DEPLOYED,
    DIRECTORY,
    EXPECTED,
    LIBRARIES,
    drive,
    finish_deployed,
    installed_versions,
    unpack,
)
from tests.compatibility.releases import V0_3_0, claim_directory, releases_since
from tests.support.matrices import release_except

pytestmark = [
    pytest.mark.slow,
    pytest.mark.parametrize("release", release_except(releases_since(V0_3_0), in_ci=[0])),
]


@pytest.fixture
def changed_libraries(release):
    """Unpack the runs, and yield Python and the libraries if their version differs from the recorded one."""
    with claim_directory(DIRECTORY):
        recorded = unpack(release)
        installed = installed_versions()
        yield {name for name in ("python", *LIBRARIES) if installed[name] != recorded[name]}


def test_local_runs_finish_with_their_pinned_code(release, changed_libraries):
    expected = {name: outcome for name, outcome in EXPECTED[release].items() if name not in changed_libraries}
    if "python" in changed_libraries:  # The recorded digests cover the `repr` of an OrderedDict, which 3.12 changed.
        expected["standard"] = {"result": ["collections passed on", "collections built"]}
    assert drive(None, "finish", expected) == expected


@pytest.mark.usefixtures("changed_libraries")
def test_deployed_runs_finish(release):
    assert trio.run(finish_deployed) == {name: EXPECTED[release][name] for name in DEPLOYED}
