"""Conversion between Python values and their stored form, which is JSON with tags (`graft.plan.tags`).

Encoding and decoding block, and need only a `PayloadStore`. A library's codecs are imported with its first value.
"""

from graft.values.decoding import Decoder, decode
from graft.values.encoding import Encoder, encode, needs_tags
from graft.values.payloads import PayloadStore
from graft.values.registry import CodecError, register_codec

__all__ = ["CodecError", "Decoder", "Encoder", "PayloadStore", "decode", "encode", "needs_tags", "register_codec"]
