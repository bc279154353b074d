"""Invalid settings, and the limits of the scheduler's store."""

import sys

import pytest

from graft.errors import InvalidConfig
from graft.executors.context import ExecutorContext
from graft.executors.dask import Settings, check
from graft.executors.dask.store import StoredObjects
from graft.executors.interface import JobRejected
from graft.executors.layout import outcome_name


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        (Settings("127.0.0.1:1", threads=2), "only to a local cluster"),
        (Settings("tcp://127.0.0.1:1", tls_ca_file="a", tls_cert="b"), "TLS needs"),
        (Settings("127.0.0.1:1", tls_cert="b"), "TLS needs"),
        (Settings(tls_ca_file="a", tls_cert="b"), "TLS needs"),
        (Settings("127.0.0.1:1", tls_ca_file="ca.pem", tls_cert="b"), "cannot load .*ca.pem"),
    ],
)
def test_unusable_settings_are_rejected(tmp_path, settings, message):
    with pytest.raises(InvalidConfig, match=message):
        check(settings, ExecutorContext("big", tmp_path, base=tmp_path))


def test_missing_dask_names_the_extra(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "distributed", None)
    with pytest.raises(InvalidConfig, match="needs Dask") as raised:
        check(Settings(), ExecutorContext("big", tmp_path))
    assert "graft-flow[dask]" in raised.value.hint


def test_a_full_store_takes_only_claims_and_outcomes():
    store = StoredObjects(max_bytes=4)
    store.put("o/a/request", b"1234")
    store.put("o/a/request", b"4321")
    with pytest.raises(JobRejected, match="is full; set the executor's `store`"):
        store.put("o/b/request", b"5")
    assert [store.claim("o/a/claim", content) for content in (b"x", b"y")] == [b"x", b"x"]
    store.put(outcome_name("o", "a"), b"done")
    store.remove(store.names("o"))
    store.put("other/b/request", b"1234")
    assert (store.names("o"), store.names("")) == ([], ["other/b/request"])
