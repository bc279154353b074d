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
from tests.compatibility.releases import RELEASES, V0_3_0, V0_9_0, claim_directory, releases_since
from tests.support.matrices import release_except

pytestmark = [
    pytest.mark.slow,
    pytest.mark.parametrize("release", release_except(releases_since(V0_3_0), in_ci=[0])),
]


@pytest.fixture
def changed_libraries(release):
    """Unpack the runs, and yield the libraries whose version differs from the recorded one."""
    with claim_directory(DIRECTORY):
        recorded = unpack(release)
        installed = installed_versions()
        yield {library for library in LIBRARIES if installed[library] != recorded[library]}


def test_local_runs_finish_with_their_pinned_code(release, changed_libraries):
    expected = {name: outcome for name, outcome in EXPECTED[release].items() if name not in changed_libraries}
    # These releases recorded digests on Python 3.11, where an OrderedDict had another `repr`.
    if RELEASES.index(release) <= RELEASES.index(V0_9_0):
        expected["standard"] = {"result": ["collections passed on", "collections built"]}
    assert drive(None, "finish", expected) == expected


@pytest.mark.usefixtures("changed_libraries")
def test_deployed_runs_finish(release):
    assert trio.run(finish_deployed) == {name: EXPECTED[release][name] for name in DEPLOYED}
