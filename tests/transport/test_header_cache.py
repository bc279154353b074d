"""The caching HPACK codecs, compared with the plain ones."""

import random

from hpack import Decoder, Encoder

from graft.transport.header_cache import CachingDecoder, CachingEncoder
from graft.transport.headers import request_headers


def test_caches_follow_insertions_evictions_and_resizes():
    rng = random.Random(0)
    plain = Encoder()
    encoder = CachingEncoder()
    decoder = CachingDecoder()
    for number in range(1000):
        headers = request_headers(rng.choice(["Workflows/Get", "Workflows/List"]))
        if rng.random() < 0.2:
            headers.append(("request", str(number // 20)))
        if rng.random() < 0.02:
            plain.header_table_size = rng.choice([0, 400, 4096])
            encoder.header_table_size = plain.header_table_size
        block = encoder.encode(headers)
        assert block == plain.encode(headers)
        assert decoder.decode(block) == headers


def test_repeated_block_is_not_coded_again(monkeypatch):
    headers = request_headers("Workflows/Get")
    encoder = CachingEncoder()
    decoder = CachingDecoder()
    for _ in range(2):
        decoder.decode(encoder.encode(headers)).clear()
    monkeypatch.delattr(Encoder, "encode")
    monkeypatch.delattr(Decoder, "decode")
    assert decoder.decode(encoder.encode(headers)) == headers
