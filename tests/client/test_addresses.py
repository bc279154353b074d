"""Parsing of member addresses."""

from __future__ import annotations

import pytest

from graft.client.addresses import is_local, parse_addresses
from graft.errors import UsageError


def test_addresses_are_deduplicated_in_order() -> None:
    assert parse_addresses(["b:1, a:2", "a:2", "[::1]:3,unix:/x/y"]) == ("b:1", "a:2", "[::1]:3", "unix:/x/y")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "no server address"),
        (" , ", "no server address"),
        ("host", "has no port"),
        (":80", "has no port"),
        ("[::1]", "has no port"),
        ("host:", "'' is not a port"),
        ("host:http", "'http' is not a port"),
        ("host:0", "'0' is not a port"),
        ("host:65536", "'65536' is not a port"),
        ("host:٣", "is not a port"),
        ("http://host:80", "is not a server address"),
        ("::1:80", "is not a server address"),
        ("unix:", "has no path"),
        ("/var/run/graft", "is not a server address"),
    ],
)
def test_malformed_addresses(text: str, message: str) -> None:
    with pytest.raises(UsageError) as caught:
        parse_addresses([text])
    assert message in caught.value.message
    assert caught.value.hint


@pytest.mark.parametrize(
    ("address", "local"),
    [
        ("unix:/x", True),
        ("127.0.0.1:1", True),
        ("127.8.9.1:1", True),
        ("[::1]:1", True),
        ("localhost:1", True),
        ("10.0.0.1:1", False),
        ("example.org:1", False),
        ("localhost.example.org:1", False),
    ],
)
def test_local_addresses(address: str, local: bool) -> None:
    assert is_local(address) is local
