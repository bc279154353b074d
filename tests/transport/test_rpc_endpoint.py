"""Re-entrant use of an RPC endpoint, which happens when a transport delivers synchronously."""

from types import SimpleNamespace

from graft.transport.rpc_endpoint import RpcEndpoint


def test_a_request_keeps_its_number_if_sending_it_causes_another_request():
    def send(message):
        if message.kind == "outer":
            endpoint.request("b", "inner", b"", inner.append)

    endpoint, outer, inner = RpcEndpoint("a", 1, SimpleNamespace(send=send)), [], []
    endpoint.give_up(endpoint.request("b", "outer", b"", outer.append))
    assert ([reply.refused for reply in outer], inner) == (["no_answer"], [])


def test_a_callback_may_complete_another_request_that_is_being_abandoned():
    endpoint, replies = RpcEndpoint("a", 1, SimpleNamespace(send=lambda message: None)), []
    endpoint.request("b", "first", b"", lambda reply: endpoint.give_up(second))
    second = endpoint.request("b", "second", b"", replies.append)
    endpoint.give_up_on("b")
    assert [reply.number for reply in replies] == [second]
