"""`graft.StepRejected` was released as `graft.Rejected`, which stored data still names."""

import io
import pickle

import msgspec
import pytest

import graft
from graft.async_flows.exceptions import from_record, step_exception, store_exception
from graft.plan import ErrorRecord
from graft.values import Decoder
from graft_dsl.python.documents import error_pattern

# The result of `pickle.dumps(graft.Rejected("rejected", "no"), 0)` in release 9f098a2d.
PICKLE = (
    b"cgraft.async_flows.exceptions\nRejected\np0\n(Vrejected\np1\nVno\np2\nV\np3\ng3\ntp4\nRp5\n("
    b"dp6\nVtype\np7\ng1\nsVtitle\np8\ng2\nsVdetail\np9\ng3\nsVstep\np10\ng3\nsb."
)


def test_both_names_catch_a_rejection():
    error = from_record(ErrorRecord(type="rejected", title="no"))
    assert type(error) is graft.StepRejected is graft.Rejected


def test_pickles_are_those_of_the_release():
    assert type(pickle.loads(PICKLE)) is graft.StepRejected
    pickler = pickle.Pickler(output := io.BytesIO(), 0)
    # Importing Dask in another test registers its own reducer for every exception class.
    pickler.dispatch_table = {}
    pickler.dump(graft.StepRejected("rejected", "no"))
    assert output.getvalue() == PICKLE


@pytest.mark.parametrize("form", ["tree", "graph"])
def test_histories_record_the_released_name(form):
    data = store_exception(graft.StepRejected("rejected", "no"))
    assert b"graft.async_flows.exceptions:Rejected" in data
    assert b"StepRejected" not in data
    stored = msgspec.json.decode(data)
    if form == "tree":
        del stored["graph"]
    error = step_exception(stored, ErrorRecord(type="python.Rejected", title="no"), Decoder())
    assert type(error) is graft.StepRejected


def test_retry_and_catch_patterns_use_the_released_name():
    assert error_pattern(graft.StepRejected) == "python.Rejected"
