"""URLs that are sent exactly as written, interpolation into them, and their confidential parts.

An HTTP library parses a URL and writes it again: `%20` becomes `+`, `;` becomes `%3B`, `/a/../b` becomes `/b`. That
breaks signed URLs. So the request target is cut out of the text here and sent unchanged.

Each interpolated value is percent-encoded for the component in which it appears. A value may be data (`C#`) or a part
of a URL (a base URL, `owner/repo`, `a=1&b=2`), and a flow does not declare which. Encoding everything would break the
latter, so position and shape decide; docs/reference/dag-nodes.md has the rules. This happens at run time, so it also
applies to stored plans.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final
from urllib.parse import quote, unquote, unquote_plus, urlencode, urljoin, urlsplit

from attrs import evolve, frozen

from graft.expressions import compile_tree
from graft.expressions.budget import Strictness
from graft.expressions.trees import children, walk
from graft.plan import Tree
from graft.worker.failures import StepFailure

VISIBLE = "".join(map(chr, range(0x21, 0x7F)))  # allowed in a request line
_PARTS = re.compile(r"(?P<origin>https?://[^/?#]+)(?P<target>[^#]*)", re.IGNORECASE | re.DOTALL)
_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.\-]*:")

Evaluate = Callable[[Tree], Any]

_FORMAT = compile_tree(("format", ("var", "value")))
_IN_PATH = re.compile(r"[^/]*//[^/]*/")
_STRAY_PERCENT = re.compile(r"%(?![0-9A-Fa-f]{2})")

MIN_COMPONENT: Final = 8  # shorter paths, such as `/api/v1`, also occur in ordinary data
MIN_TOKEN: Final = 16
_COMPONENTS: Final = re.compile(r"https?://(?:([^/?#]*)@)?[^/?#]*([^?#]*)\??([^#]*)", re.IGNORECASE)


@frozen
class Url:
    """A URL split into `origin` (scheme and authority) and `target` (path and query, in printable ASCII)."""

    origin: str
    target: str

    @property
    def text(self) -> str:
        return self.origin + self.target

    def with_query(self, pairs: Iterable[tuple[str, str]]) -> Url:
        """Add or replace query parameters, leaving the others exactly as written."""
        pairs = list(pairs)
        if not pairs:
            return self
        names = {name for name, _ in pairs}
        path, _, query = self.target.partition("?")
        retained = [pair for pair in query.split("&") if pair and unquote_plus(pair.partition("=")[0]) not in names]
        return evolve(self, target=f"{path}?{'&'.join((*retained, urlencode(pairs)))}")

    def join(self, reference: str) -> Url:
        """Resolve a `Location` header. Raises ValueError unless the result is an http or https URL."""
        if _SCHEME.match(reference) is None:
            reference = urljoin(self.text, reference)
        return parse_url(reference)


def parse_url(text: str) -> Url:
    """Parse an absolute http or https URL. Raises ValueError."""
    match = _PARTS.match(text)
    if match is None:
        raise ValueError(f"{text!r} is not an http or https URL")
    _ = urlsplit(match["origin"]).port  # rejects ports above 65535, which the system would truncate
    target = match["target"]
    return Url(match["origin"], quote(target if target.startswith("/") else f"/{target}", safe=VISIBLE))


@frozen
class _Part:
    """Literal text of a template, or the value of `tree`."""

    text: str
    tree: Tree | None = None

    def escape(self, text: str, reserved: str) -> str:
        """Encode `reserved`, except for characters that the expression spells out, as `join(ids, '&id=')` does."""
        assert self.tree is not None
        written = "".join(str(node[1]) for node in walk(self.tree) if node[0] == "const")
        characters = set(reserved) - (set(written) & set("&=+"))
        if _STRAY_PERCENT.search(text):
            characters.add("%")
        return text.translate({ord(character): quote(character, safe="") for character in characters})


def escape_values(tree: Tree, text: str, evaluate: Evaluate) -> str:
    """Return `text`, the value of `tree`, with its interpolated values encoded.

    Raises ValueError if a value would address another host or leave its directory.
    """
    parts = [part for part in _split(tree, text, evaluate) if part.text]
    url = ""
    for count, part in enumerate(parts, 1):
        after = "".join(later.text for later in parts[count:] if later.tree is None)
        if part.tree is None or "#" in url:
            url += part.text
        elif "?" in url:
            url += _in_query(part, url, after)
        elif _IN_PATH.match(url) or ("//" in url and part.text.startswith(("/", "?"))):
            url += _in_path(part, url, after)
        else:
            url += _in_origin(part, url, after, is_last=count == len(parts))
    return url


def _split(tree: Tree, text: str, evaluate: Evaluate) -> list[_Part]:
    """Split `text`, the value of `tree`, into the literals and values that were concatenated."""
    match tree:
        case ("const", _):
            return [_Part(text)]
        case ("format", *operands) | ("binary", "+", *operands):
            texts = [
                _FORMAT({"value": evaluate(operand)}.__getitem__, strictness=Strictness.LENIENT) for operand in operands
            ]
            if "".join(texts) == text:  # not a sum of numbers
                return [part for pair in zip(operands, texts, strict=True) for part in _split(*pair, evaluate)]
        case ("if" | "or" | "and", *_) | ("call", "default", *_):
            for branch in tree[2:] if tree[0] == "if" else children(tree):
                with suppress(StepFailure):  # a branch that was not taken may fail
                    if evaluate(branch) == text:
                        return _split(branch, text, evaluate)
    return [_Part(text, tree)]


def _in_origin(part: _Part, before: str, after: str, *, is_last: bool) -> str:
    if "//" in before:
        if re.match(r"[^/?#]*@", after):  # a user name or password
            return part.escape(part.text, "/?#@[]")
        if re.search(r"[/?#]", part.text) and re.match(r"[.:-][^/?#]*/", after):
            raise ValueError(f"{part.text!r} is part of the host name, which cannot contain `/`, `?` or `#`")
    if "#" in part.text and not is_last:
        raise ValueError("the `#` in the base URL would cut off the rest; remove the fragment, or write `%23`")
    return part.text


def _in_path(part: _Part, before: str, after: str) -> str:
    path, separator, query = part.text.partition("?")
    is_suffix = not path and not before.endswith("/")
    is_target = after[:1] in ("", "&", "#") and (path.startswith("/") or re.match(r"[^\s&=]+=", query))
    if not (is_suffix or is_target):
        path, separator, query = part.text, "", ""
    segments = unquote(before.rpartition("/")[2] + path + ("" if separator else re.split(r"[/?#]", after)[0]))
    if posixpath.normpath(segments.lstrip("/")).partition("/")[0] == "..":
        raise ValueError(f"the `..` in {path!r} leaves the path that the URL names; pass a whole URL to go elsewhere")
    return part.escape(path, "?#\\") + separator + part.escape(query, "#")


def _in_query(part: _Part, before: str, after: str) -> str:
    _, equals, value = before.partition("?")[2].rpartition("&")[2].partition("=")
    if not equals:  # a name, or a whole query string
        return part.escape(part.text, "#&+=" if after.startswith("=") else "#")
    if value and re.match(r"&([^\s&=]+=|$)", part.text):  # further parameters
        return part.escape(part.text, "#")
    is_encoded = "%" in part.text and not _STRAY_PERCENT.search(part.text)
    return part.escape(part.text, "#&" if is_encoded else "#&+")


def confidential_parts(secret: str) -> set[str]:
    """Return the credentials, path, query and long tokens of a URL, in the spellings that a server sees."""
    parts = {secret}
    if match := _COMPONENTS.match(secret.strip()):
        components = [text for text in match.groups("") if len(text) >= MIN_COMPONENT]
        tokens = (token for text in components for token in re.split("[/&=:]", text))
        parts.update(components, (token for token in tokens if len(token) >= MIN_TOKEN))
    return {form for part in parts for form in (part, unquote(part), quote(part, VISIBLE, errors="replace"))}
