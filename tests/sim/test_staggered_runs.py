"""Races between runs that start further apart than a default mock lasts."""

import pytest

from graft.testing import simulate

FLOW = """
{settings}
[nodes.build]
run = "make"
[nodes.migrate]
needs = ["build"]
run = "migrate"
[sim]
runs = [{{}}, {{ after = "{after}" }}]
invariant = [{{ always = "{rule}" }}]
{mock}
"""


@pytest.fixture
def sweep(tmp_path):
    def sweep(settings="", after="30s", rule="not overlap('migrate')", mock=""):
        (tmp_path / "flow.toml").write_text(FLOW.format(settings=settings, after=after, rule=rule, mock=mock))
        return simulate(tmp_path / "flow.toml", seeds=3, faults="crash", tier="core", strict=True).play()

    return sweep


@pytest.mark.parametrize("options", [{"after": "2s"}, {"settings": "timeout = '1h'"}, {"rule": "peak('migrate') < 2"}])
def test_step_of_unknown_duration_meets_the_later_run(sweep, options):
    with pytest.raises(AssertionError, match="invariant violated"):
        sweep(**options)


def test_serialized_runs_are_clean(sweep):
    assert not any(advice.is_warning for advice in sweep("concurrency = { limit = 1 }").advice)


@pytest.mark.parametrize("options", [{"mock": "mock.migrate.latency = '1s'"}, {"settings": "timeout = '40s'"}])
def test_runs_that_never_meet_are_a_gap(sweep, options):
    with pytest.raises(AssertionError, match="never ran in two concurrent runs"):
        sweep(after="2m", **options)


def test_unset_param_in_a_concurrency_key_is_a_gap(sweep):
    settings = "params.commit = { type = 'string' }\nconcurrency = { limit = 1, key = '${ params.commit }' }"
    with pytest.raises(AssertionError, match=r"reads `params\.commit`, which was the same in every run"):
        sweep(settings)
    assert sweep(settings, mock="params.commit = 'abc'").seeds == 3
