"""The minimal HTTP/2 client against h2, with the frames that proxies send and members do not."""

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, PingAckReceived, RequestReceived, SettingsAcknowledged
from h2.settings import SettingCodes, Settings

from graft.client.failover import is_transient
from graft.transport.bare_http2 import BareHttp2
from graft.transport.framing import frame
from graft.transport.headers import SupersededClusters, request_headers
from graft.transport.http2 import response_headers
from graft.transport.limits import Limits
from graft.transport.responses import PROXY_HINT

pytestmark = pytest.mark.pure


class Pair:
    def __init__(self):
        self.client = BareHttp2("a:1", Limits(), SupersededClusters())
        self.server = H2Connection(H2Configuration(client_side=False))
        self.server.initiate_connection()
        self.events = self.server.receive_data(self.client.preface())
        self.call = self.open()

    def open(self):
        call = self.client.open(request_headers("Workflows/StartMany"))
        self.exchange()
        return call

    def exchange(self, chunk=1000):
        data = self.server.data_to_send()
        for offset in range(0, len(data), chunk):
            self.client.receive(data[offset : offset + chunk])
        self.client.flush()
        events = self.server.receive_data(bytes(self.client.outgoing))
        self.client.outgoing.clear()
        self.events += events
        return events


@pytest.mark.parametrize("table_size", [0, 4096])
def test_a_call_that_was_opened_while_connecting_follows_the_acknowledged_settings(table_size):
    client = BareHttp2("a:1", Limits(), SupersededClusters())
    client.queue(client.open(request_headers("Workflows/StartMany")), b"start")
    server = H2Connection(H2Configuration(client_side=False))
    server.local_settings = Settings(client=False, initial_values={SettingCodes.HEADER_TABLE_SIZE: table_size})
    server.decoder.max_allowed_table_size = table_size
    server.initiate_connection()
    server.receive_data(client.preface())
    client.receive(server.data_to_send())
    client.flush()
    events = server.receive_data(bytes(client.outgoing))
    assert [type(event) for event in events] == [SettingsAcknowledged, RequestReceived, DataReceived]


def test_a_request_waits_for_the_window():
    pair = Pair()
    pair.server.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 10_000, SettingCodes.HEADER_TABLE_SIZE: 0})
    pair.exchange()
    pair.client.queue(pair.call, bytes(200_000))
    received = b""
    while chunks := [event.data for event in pair.exchange() if isinstance(event, DataReceived)]:
        received += b"".join(chunks)
        pair.server.acknowledge_received_data(sum(map(len, chunks)), 1)
        pair.server.increment_flow_control_window(10_000)
    assert received == frame(bytes(200_000))
    assert not pair.open().is_finished


def test_replies_exceed_the_window_and_may_be_padded_or_split():
    pair = Pair()
    pair.server.send_headers(1, [*response_headers(), ("long", "\\" * 20_000)])
    pair.server.ping(b"12345678")
    pair.server.send_data(1, frame(b"first"), pad_length=9)
    pair.exchange(chunk=1)
    for _ in range(300):
        pair.server.send_data(1, frame(bytes(16_000)))
        pair.exchange(chunk=10_000)
    pair.server.send_headers(1, [("grpc-status", "0")], end_stream=True)
    pair.exchange()
    assert list(pair.call.replies) == [b"first", *[bytes(16_000)] * 300]
    assert (pair.call.is_finished, pair.call.error) == (True, None)
    assert any(isinstance(event, PingAckReceived) for event in pair.events)


def test_a_graceful_goaway_ends_only_the_calls_that_were_not_accepted():
    pair = Pair()
    late = pair.open()
    pair.server.close_connection(last_stream_id=1)
    pair.client.receive(pair.server.data_to_send())
    assert pair.client.is_going_away
    assert not pair.call.is_finished
    assert late.error.sent is False


def test_a_reset_and_an_http_error_point_to_the_proxy():
    pair = Pair()
    refused = pair.open()
    pair.server.reset_stream(1)
    pair.server.send_headers(3, [(":status", "413")])
    pair.exchange()
    assert pair.call.error.hint == refused.error.hint == PROXY_HINT


@pytest.mark.parametrize("ending", ["data", "trailers", "headers"])
def test_a_stream_that_ends_without_a_status_is_lost_and_may_have_been_read(ending):
    pair = Pair()
    pair.server.send_headers(1, response_headers(), end_stream=ending == "headers")
    if ending == "data":
        pair.server.end_stream(1)
    elif ending == "trailers":
        pair.server.send_headers(1, [("x-proxy", "a")], end_stream=True)
    pair.exchange()
    assert is_transient(pair.call.error)
    assert pair.call.error.sent
    assert not pair.call.is_rest_unread


def test_an_invalid_status_is_not_retried():
    pair = Pair()
    pair.server.send_headers(1, [*response_headers(), ("grpc-status", "99")], end_stream=True)
    pair.exchange()
    assert "no valid grpc-status" in pair.call.error.message
    assert not is_transient(pair.call.error)


def test_another_protocol_is_refused():
    with pytest.raises(ValueError, match="frame"):
        Pair().client.receive(b"HTTP/1.1 400 Bad Request\r\n\r\n")
