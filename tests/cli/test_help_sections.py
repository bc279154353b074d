"""The headings in the help of commands that have many options."""

import pytest


@pytest.mark.parametrize(
    ("command", "texts"),
    [
        ("run", ["Options:", "--dry-run", "Part of a flow:", "--up-to", "Advanced:", "--ephemeral", "--tls-ca"]),
        ("sim", ["Options:", "--budget", "Reports:", "--junit", "Capacity planning:", "--hourly-cost", "--tls-ca"]),
    ],
)
def test_the_everyday_options_come_first(graft, command, texts):
    assert sorted(texts, key=graft(command, "--help").out.index) == texts
