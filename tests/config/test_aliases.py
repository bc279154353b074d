"""Aliases of settings, and the example files that use them."""

from pathlib import Path

import pytest
import yaml

from graft.config import load
from graft.config.aliases import ALIASES
from graft.config.consistency import is_single_node, unfit_for_serving
from graft.config.loader import LEAVES, value_of
from graft.errors import InvalidConfig

EXAMPLES = Path(__file__).parent / "examples"


def test_aliases_refer_to_settings_and_hide_none():
    assert {alias.target for alias in ALIASES.values()} <= LEAVES.keys()
    assert not ALIASES.keys() & LEAVES.keys()


@pytest.mark.parametrize("name", ["full", "single-node", "production"])
def test_examples_load_as_written(name):
    path = EXAMPLES / f"{name}.yaml"
    settings, document = load([path], host_name="h").settings, yaml.safe_load(path.read_text())
    assert not settings.security.plaintext
    for key, alias in ALIASES.items():
        section, leaf = key.split(".")
        if leaf in document.get(section, {}) and not alias.is_negated:
            assert value_of(settings, alias.target) == document[section][leaf]


def test_later_sources_override_either_spelling():
    environ = {"GRAFT_TRANSPORT__ENABLE_TLS": "false", "GRAFT_RESOURCES__TOTAL": "3"}
    settings = load([EXAMPLES / "single-node.yaml"], environ=environ).settings
    assert (settings.security.plaintext, settings.resources.total) == (True, 3)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ({"transport.enable_tls": "maybe"}, "enable_tls`: expected true or false"),
        ({"transport.enable_tls": True, "security.plaintext": True}, "remove one of them"),
        ({"resources.max_concurrent_per_type.a": 1, "engine.type_limits.a": 2}, "remove one of them"),
        ({"resources.max_concurrent_per_type.a/b": 1}, "expected a registered node type"),
        ({"resources.max_concurrent_per_type.a": 0}, "1"),
    ],
)
def test_invalid_values(flags, message):
    with pytest.raises(InvalidConfig, match=message):
        load(flags=flags, host_name="h")


@pytest.mark.parametrize(
    "flags",
    [
        {"discovery.kind": "auto"},
        {"discovery.peers": ["localhost:1", "localhost:2"]},
        {"discovery.peers": ["other=localhost:1"]},
        {"discovery.peers": ["192.0.2.1:1"]},
        {"discovery.founders": ["dev-node", "other"]},
        {"discovery.expect": 3},
        {"transport.listen_port": 7401},
        {"transport.client_listen": ["127.0.0.1:1"]},
        {"resources.roles": ["executor"]},
    ],
)
def test_any_sign_of_a_network_requires_certificates(flags):
    settings = load([EXAMPLES / "single-node.yaml"], flags=flags).settings
    assert not is_single_node(settings)
    assert [violation.path for violation in unfit_for_serving(settings)] == [("security", "cert_file")]
