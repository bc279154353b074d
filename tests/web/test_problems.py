"""Field errors, codes and hints in problem responses, and the response to an expired link."""

import msgspec

from graft.errors import InvalidParams
from graft.plan import ErrorRecord
from graft.transport.statuses import MAX_TEXT_BYTES, decode_error, encode_error
from graft.web.auth.local import LocalAccess
from graft.web.openapi import build_document
from tests.support.web_auth import connect
from tests.web.test_retry_versions import deploy, start

FLOW = """
params.n = { type = "int", min = 1 }
params.tags = { type = "list[string]", default = [] }
nodes.ask = { wait = "approval", fields.percent = { type = "int", max = 100 } }
"""
BAD_REQUESTS = [
    ("POST /flows/f/runs", {"params": {"tags": 1, "m": 1}}, "invalid_params", ["m", "n", "tags"]),
    ("POST /flows/f/runs", {"params": {"n": 2}, "run_id": "r"}, "conflict", ["run_id"]),
    ("POST /flows/f/runs", {"params": {"n": 2}, "run_id": "a b"}, "invalid_request", ["run_id"]),
    ("POST /runs/r/approve", {"path": "ask", "data": {"percent": 101}}, "invalid_params", ["percent"]),
    ("POST /runs/r/approve", {"path": "aks"}, "unknown_step", ["path"]),
    ("POST /runs/r/cancel", {"path": "aks"}, "unknown_step", ["path"]),
    ("GET /runs/r/step?path=aks", None, "unknown_step", ["path"]),
    ("GET /runs/r/step/output?path=aks", None, "unknown_step", ["path"]),
    ("GET /runs/r/retry-preview?path=aks", None, "unknown_step", ["path"]),
    ("POST /runs/x/approve", {"path": "ask"}, "unknown_run", []),
    ("POST /runs/r/approve", {}, "invalid_request", ["path"]),
    ("POST /runs/r/signal", {"name": "s", "start": {}}, "invalid_request", ["start.flow"]),
    ("POST /runs/r/signal", {"name": "s", "start": {"flow": "f", "x": 1}}, "invalid_request", ["start.x"]),
    ("POST /runs/r/cancel", {"reason": 1}, "invalid_request", ["reason"]),
    ("POST /runs/r/cancel", [], "invalid_request", []),
    ("GET /runs?limit=0", None, "invalid_request", ["limit"]),
    ("GET /runs/r/retry-preview", None, "conflict", []),
]


async def test_problems_name_their_fields_and_hint_in_the_terms_of_the_api(api):
    await deploy(api, FLOW)
    await start(api, n=1)
    for line, body, code, fields in BAD_REQUESTS:
        problem = (await api.request(*line.split(), json=body)).json()
        assert (problem["code"], [error["field"] for error in problem["errors"]]) == (code, fields), problem
        assert "graft " not in (hint := problem["hint"] or "")
        assert "--" not in hint


def test_field_errors_cross_grpc_in_a_trailer_that_older_clients_read():
    fields = {f"param{number}": "é" * 50 for number in range(100)}
    trailer = encode_error(InvalidParams("x" * 10_000, fields=fields))
    assert len(trailer) < MAX_TEXT_BYTES + 100
    assert msgspec.msgpack.decode(trailer, type=dict[str, str | int | bool | None])["type"] == "InvalidParams"
    assert {"param0": fields["param0"]}.items() < decode_error(trailer).fields.items() < fields.items()


def test_every_array_in_the_document_has_items():
    def arrays(value):
        children = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
        yield from [value] if isinstance(value, dict) and value.get("type") == "array" else ()
        yield from (array for child in children for array in arrays(child))

    assert not [array for array in arrays(build_document()) if not {"items", "prefixItems"} & array.keys()]


def test_the_schema_requires_only_the_fields_that_every_error_has():
    required = build_document()["components"]["schemas"]["ErrorRecord"]["required"]
    assert set(required) == msgspec.to_builtins(ErrorRecord("rejected", "")).keys()


async def test_a_link_of_an_earlier_process_is_explained(api, nursery):
    client, old = connect(api, nursery, LocalAccess()), LocalAccess().shared_path
    page = await client.get(f"{old}run/r", headers={"Accept": "text/html,*/*"})
    assert (page.status_code, "You need a new link" in page.text) == (404, True)
    assert (await client.get(f"{old}api/v1/runs")).json()["code"] == "link_expired"
