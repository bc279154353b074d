"""Decompression of gzip and deflate in bounded chunks, since 64 KiB of input can expand to 64 MiB."""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterator

ENCODINGS = "gzip, deflate"  # sent as `Accept-Encoding`
SUPPORTED = ("gzip", "x-gzip", "deflate")
# Any other token is ignored: object stores also send `UTF-8` and `aws-chunked`, which leave the content as it is.
UNSUPPORTED = ("br", "zstd", "compress", "x-compress", "dcb", "dcz", "aes128gcm", "exi", "bzip2", "xz", "lz4", "snappy")
COMPRESSED_SUFFIXES = (".gz", ".tgz", ".gzip", ".svgz", ".br", ".zst", ".bz2", ".xz", ".z")
TEXT_SUFFIXES = (".txt", ".csv", ".tsv", ".json", ".jsonl", ".ndjson", ".xml", ".html")
_TEXT_TYPE = re.compile(r"text/|[^;]*(json|xml|javascript|yaml)\b", re.IGNORECASE)
CHUNK_BYTES = 1024 * 1024


class UnknownEncoding(ValueError):
    pass


def should_decode_download(name: str, url_path: str, content_type: str) -> bool:
    """Return whether to decode a download that is compressed although the request did not accept that.

    Some servers compress text and untyped content regardless. For archives and other binary types `Content-Encoding`
    describes the file itself (a `.tar.gz`), and decoding would change its checksum.
    """
    if name.lower().endswith(TEXT_SUFFIXES):
        return True
    is_archive = any(path.lower().endswith(COMPRESSED_SUFFIXES) for path in (name, url_path))
    return not is_archive and (not content_type or _TEXT_TYPE.match(content_type) is not None)


class Decoder:
    """An incremental decoder for a response body, which yields chunks of bounded size."""

    def __init__(self, encoding: str) -> None:
        """Create a decoder for a `Content-Encoding` value. Raises UnknownEncoding."""
        names = [name for name in map(str.strip, encoding.lower().split(",")) if name in SUPPORTED + UNSUPPORTED]
        self._may_lack_header = names == ["deflate"]
        if not names:
            self._inflate = None
        elif len(names) == 1 and names[0] in SUPPORTED:
            self._inflate = zlib.decompressobj(zlib.MAX_WBITS | 32)  # gzip or zlib, by the header
        else:
            raise UnknownEncoding(f"unsupported content encoding {encoding!r}")

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Yield decoded chunks. The caller may stop early. Raises zlib.error for corrupt data."""
        if self._inflate is None:
            yield data
            return
        chunk = b""
        while data or len(chunk) == CHUNK_BYTES:  # zlib may still have output after consuming all input
            chunk = self._decompress(data)
            yield chunk
            data = self._inflate.unconsumed_tail
            if self._inflate.eof and self._inflate.unused_data:  # a gzip file may have several members
                data = self._inflate.unused_data
                self._inflate = zlib.decompressobj(zlib.MAX_WBITS | 32)

    def finish(self) -> None:
        """Raise zlib.error if the body is truncated. Call this only after `feed`."""
        if self._inflate is not None and not self._inflate.eof:
            raise zlib.error("it is truncated")

    def _decompress(self, data: bytes) -> bytes:
        assert self._inflate is not None
        try:
            decoded = self._inflate.decompress(data, CHUNK_BYTES)
        except zlib.error:
            if not self._may_lack_header:
                raise
            self._inflate = zlib.decompressobj(-zlib.MAX_WBITS)  # some servers send deflate without the zlib header
            decoded = self._inflate.decompress(data, CHUNK_BYTES)
        self._may_lack_header = False
        return decoded
