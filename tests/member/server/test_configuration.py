"""Translation of settings into component configuration, whose defaults must agree."""

from __future__ import annotations

import inspect
from pathlib import Path
from typing import Any

import attrs
import pytest

from graft.config import load
from graft.config.settings import EngineSettings, Settings
from graft.errors import InvalidConfig
from graft.member.cluster.submission import MAX_BATCH_BYTES
from graft.member.server import configuration
from graft.member.server.configuration import cluster_pools
from graft.plan import DeclaredPool
from graft.raft.log import OVERHEAD_BYTES

MACHINE = {
    "HostSettings.hosts": "one a processor",
    "Config.max_version": "the core does not know the program",
    "Capacity.version": "nor does a driver without a server",
    "Capacity.resources": "the processors and the memory that are there",
    "WorkerSettings.log_dir": "below the data directory",
    "WorkerSettings.file_dir": "below the data directory",
}
"""Fields that do not come from settings, and why they differ from their defaults."""

MAKERS = [
    function
    for name, function in inspect.getmembers(configuration, inspect.isfunction)
    if function.__module__ == configuration.__name__ and not name.startswith("_")
]


def differing(record: Any) -> dict[str, tuple[Any, Any]]:
    """Map each non-default field of `record` and its nested records to `(value, default)`."""
    differences: dict[str, tuple[Any, Any]] = {}
    for field in attrs.fields(type(record)):
        value, default = getattr(record, field.name), field.default
        if isinstance(default, attrs.Factory):  # type: ignore[arg-type]
            default = default.factory(record) if default.takes_self else default.factory()
        if attrs.has(type(value)):
            differences |= differing(value)
        elif default is not attrs.NOTHING and value != default:
            differences[f"{type(record).__name__}.{field.name}"] = (value, default)
    return differences


@pytest.mark.parametrize("make", MAKERS, ids=lambda make: make.__name__)
def test_default_settings_match_component_defaults(make: Any, tmp_path: Path) -> None:
    more = {"has_custom_transport": False, "directory": tmp_path, "address": ""}
    settings = load(host_name="h").settings
    record = make(settings, *(more[name] for name in list(inspect.signature(make).parameters)[1:]))
    if attrs.has(type(record)):
        only_on_members = {"Capacity.executors", "HostSettings.oom_score_increase", "Config.floor_version"}
        only_on_members.add("HostSettings.lacks_user")  # They use TLS by default.
        assert {
            name: both for name, both in differing(record).items() if name not in {*MACHINE, *only_on_members}
        } == {}


def test_settings_map_to_their_fields() -> None:
    flags = {"transport.idle_timeout": 7, "transport.max_message_size": "8MiB", "engine.heartbeat": 0.2}
    settings = load(flags=flags, host_name="h").settings
    limits, config = configuration.transport_limits(settings), configuration.raft_config(settings)
    assert (limits.idle_timeout_seconds, limits.max_message_bytes, config.heartbeat_seconds) == (7, 8 << 20, 0.2)


def test_minimum_message_limit_fits_the_largest_peer_batch() -> None:
    """An oversized message would close the connection."""
    small: dict[str, Any] = {"storage.snapshot_chunk": 4096, "engine.max_result_size": 4096}
    with pytest.raises(InvalidConfig, match="at least 2MiB"):
        load(flags={**small, "transport.max_message_size": (2 << 20) - 1}, host_name="h")
    settings = load(flags={**small, "transport.max_message_size": 2 << 20}, host_name="h").settings
    limits, config = configuration.transport_limits(settings), configuration.raft_config(settings)
    entry = config.max_entry_bytes + OVERHEAD_BYTES
    most = max(config.max_append_bytes, MAX_BATCH_BYTES + entry)  # the last one may be the largest
    assert limits.max_batch_bytes + most < limits.max_message_bytes


def test_cluster_pools_have_a_limit_a_rate_or_both() -> None:
    engine = EngineSettings(pools={"license": 2, "gpu": 1}, pool_rates={"crm": "50/s", "license": "10/m"})
    assert cluster_pools(Settings(engine=engine)) == (
        DeclaredPool("crm", 0, 50, 1000),
        DeclaredPool("gpu", 1),
        DeclaredPool("license", 2, 10, 60_000),
    )
