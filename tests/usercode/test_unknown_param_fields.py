"""A param's record may have fields that its class lacks, as a webhook's payload does, unless they look misspelt."""

from dataclasses import dataclass
from inspect import Parameter

import pytest

from graft.usercode.param_validators import ParamValidator


@dataclass
class Event:
    id: int
    dry_run: bool = False


def validate(value):
    return ParamValidator(__name__, "event", Event, Parameter.empty).validate(value)


def test_an_unrelated_field_is_ignored():
    assert validate({"id": 1, "created": 5}) == Event(1)


def test_a_similar_field_is_ignored_if_the_real_one_is_given():
    assert validate({"id": 1, "dry_run": True, "dry_runs": 2}) == Event(1, dry_run=True)


@pytest.mark.parametrize("key", ["dryrun", "dryRun", "DRY_RUN", "dry-run", "dry_rnu"])
def test_a_misspelling_of_an_omitted_field_is_refused(key):
    with pytest.raises(ValueError, match=f"unknown field `{key}`; did you mean `dry_run`"):
        validate({"id": 1, key: True})
