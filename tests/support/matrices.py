"""Splitting the cases of an expensive parametrized test between CI and `nox -s release`."""

import pytest


def release_except(cases, *, kept):
    """Mark every case as `release`, except those at the indexes in `kept`. A tuple is the values of several names."""
    return [
        pytest.param(*case if isinstance(case, tuple) else [case], marks=() if index in kept else pytest.mark.release)
        for index, case in enumerate(cases)
    ]
