"""Runs that a release was killed in finish with each effect once, although their last results are only in the log.

A failure here means that an old command is now applied differently: keep its old branch behind a replay rule.
"""

import pytest
import trio

from tests.compatibility.killed_runs import (
    DATA,
    EFFECTS,
    RUN,
    TAIL_RESULTS,
    count_unapplied_results,
    directory_of,
    effects_in,
    finish_served,
)
from tests.compatibility.releases import PREVIOUS, RELEASES, V0_1_0_FORMAT_1, V0_4_0, claim_directory, unpack_archive
from tests.support.matrices import release_unless
from tests.support.terminals import graft_process

pytestmark = pytest.mark.slow

# 0.4.0 is the last release in which a negative check did not wait.
each_release = pytest.mark.parametrize("release", release_unless(RELEASES, lambda name: name in (V0_4_0, PREVIOUS)))


@pytest.fixture
def projects(release):
    directory = directory_of(release)
    with claim_directory(directory):
        unpack_archive(f"{release}-killed", directory)
        yield directory


def run_graft(project, *arguments, expected_code=0):
    code, _, errors = graft_process(*arguments, cwd=project)
    assert code == expected_code, errors


def check_local_run(project, release):
    assert count_unapplied_results(project) >= TAIL_RESULTS[release]
    run_graft(project, "resume", RUN, "--data", DATA)
    assert effects_in(project) == EFFECTS[project.name]


@pytest.mark.parametrize("release", RELEASES)
def test_a_step_that_was_repeated_after_its_check_stays_finished(projects, release):
    check_local_run(projects / "order", release)


@each_release
def test_items_retries_and_handlers_stay_finished(projects, release):
    check_local_run(projects / "batch", release)


@each_release
def test_a_killed_member_finishes_its_run(projects, release):
    project = projects / "served"
    assert count_unapplied_results(project) >= TAIL_RESULTS[release]
    trio.run(finish_served, project)
    assert effects_in(project) == EFFECTS["served"]


@each_release
def test_a_restored_run_finishes(projects, release):
    project = projects / "order"
    run_graft(project, "restore", "backup", "restored")
    if release == V0_1_0_FORMAT_1:  # Its flow has no `once` steps.
        run_graft(project, "resume", RUN, "--data", "restored")
    else:
        # `close` may have run since the backup.
        run_graft(project, "resume", RUN, "--data", "restored", expected_code=7)
        run_graft(project, "resolve", f"{RUN}/close", "--did-not", "--data", "restored")
    assert effects_in(project) == EFFECTS["order"]
