"""The labels match the examples, and the mutation program tells found mutants from survivors."""

import pytest

from tests.flow_mutation.__main__ import has_alarm, measure
from tests.flow_mutation.mutants import LABELS, PYTHON_ONLY, examples, mutants


def test_every_mutant_of_a_toml_example_has_one_label():
    flows = [example for example in examples() if example.name not in PYTHON_ONLY]
    names = [mutant.name for example in flows for mutant in mutants(example, example.document())]
    labelled = [name for name in (*LABELS["harmful"], *LABELS["harmless"]) if name.partition(":")[0] not in PYTHON_ONLY]
    assert sorted(names) == sorted(labelled)


@pytest.mark.slow
def test_mutants_are_found_as_shipped_or_with_requirements():
    problems, flows = [], [example for example in examples() if example.name in ("late-reminder", "no-answer")]
    results = [result for example in flows for result in measure(example, 3, problems)]
    assert [(has_alarm(result.shipped), result.is_detected) for result in results] == [(False, True), (True, True)]
    assert not problems
