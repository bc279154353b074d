"""Previews of artifacts, made from their first bytes. HTML and SVG are shown as their source."""

from __future__ import annotations

import codecs
import csv
import io
import re
from contextlib import suppress
from itertools import islice
from pathlib import PurePosixPath
from typing import Final, Literal

import msgspec
from attrs import frozen

from graft.plan.nesting import nests_deeper
from graft.utilities.safe_text import plain_text
from graft.values.tables.protocol import PREVIEW_COLUMNS, PREVIEW_ROWS, PreviewColumn, TablePreview, shorten

HEAD_BYTES: Final = 128 << 10
MAX_IMAGE_BYTES: Final = 20 << 20
MAX_INDENTED_DEPTH: Final = 16  # indentation multiplies the size of JSON

_IMAGE: Final = re.compile(rb"\x89PNG\r\n\x1a\n|\xff\xd8\xff|GIF8[79]a|RIFF.{4}WEBP", re.DOTALL)
_NUMBER: Final = re.compile(r"[+-]?[0-9.,]+([eE][+-]?[0-9]+)?")
_DELIMITERS: Final = {".csv": ",;\t", ".tsv": "\t"}  # the most frequent one in the first line applies


@frozen
class ArtifactPreview:
    """The beginning of an artifact.

    Attributes:
        kind: An `image` is a PNG, JPEG, GIF or WebP file, which a browser can show from its download.
        text: The content for `json`, `markdown` and `text`. For `none`, the reason why there is no preview.
        table: The content for `table`.
        is_truncated: True if the file has more text or rows.
    """

    kind: Literal["image", "table", "json", "markdown", "text", "none"]
    text: str = ""
    table: TablePreview | None = None
    is_truncated: bool = False


def preview_file(name: str, head: bytes, size: int) -> ArtifactPreview:
    """Return the preview of a file of `size` bytes that starts with `head`."""
    if _IMAGE.match(head):
        too_large = f"an image above {MAX_IMAGE_BYTES >> 20} MiB has no preview"
        return ArtifactPreview("image") if size <= MAX_IMAGE_BYTES else ArtifactPreview("none", too_large)
    suffix, is_truncated = PurePosixPath(name).suffix.lower(), len(head) < size
    encoding = "utf-16" if head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig"
    text = codecs.getincrementaldecoder(encoding)("replace").decode(head, not is_truncated)
    if not text or "\0" in text or text.count("\ufffd") > len(text) / 4:
        return ArtifactPreview("none", "this type of file has no preview" if text else "the file is empty")
    if suffix in _DELIMITERS and (table := _preview_csv(text, _DELIMITERS[suffix], is_truncated=is_truncated)):
        return table
    if suffix == ".json" and not is_truncated and not nests_deeper(text.encode(), MAX_INDENTED_DEPTH):
        with suppress(msgspec.DecodeError):
            indented = msgspec.json.format(text)
            return ArtifactPreview("json", plain_text(indented[:HEAD_BYTES]), None, len(indented) > HEAD_BYTES)
    text = plain_text(text.replace("\r\n", "\n"))
    return ArtifactPreview("markdown" if suffix in (".md", ".markdown") else "text", text, None, is_truncated)


def _preview_csv(text: str, delimiters: str, *, is_truncated: bool) -> ArtifactPreview | None:
    delimiter = max(delimiters, key=text.partition("\n")[0].count)
    try:
        rows = list(
            islice(filter(None, csv.reader(io.StringIO(text, newline=""), delimiter=delimiter)), PREVIEW_ROWS + 2)
        )
    except csv.Error:
        return None
    if is_truncated := is_truncated or len(rows) > PREVIEW_ROWS + 1:
        del rows[-1:]  # it may be incomplete
    if not rows:
        return None
    total = max(map(len, rows))
    width = min(total, PREVIEW_COLUMNS)
    names, *cells = [(*map(shorten, row[:width]), *[None] * (width - len(row))) for row in rows]
    columns = tuple(
        PreviewColumn(name or "", "", all(_NUMBER.fullmatch(row[index] or "0") for row in cells))
        for index, name in enumerate(names)
    )
    return ArtifactPreview("table", "", TablePreview(columns, tuple(cells), total - width), is_truncated)
