"""Self-contained HTML pages, built as element trees so that user text cannot inject markup."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from xml.etree.ElementTree import Element, SubElement, tostring

from graft.safe_text import plain_text

POLICY: Final = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'"

BASE_STYLE: Final = """
:root { color-scheme: light dark; --paper: #fff; --ink: #1d2329; --dim: #5f6b76; --line: #c3ccd5; --red: #c9372c;
  --green: #1f7a3d; --yellow: #976100; --cyan: #1b6ec2; --magenta: #a03ba8 }
@media (prefers-color-scheme: dark) { :root { --paper: #14181d; --ink: #e3e8ee; --dim: #9aa5b1; --line: #414b55;
  --red: #ff7b72; --green: #56c271; --yellow: #d9a441; --cyan: #6ba6ff; --magenta: #d98be0 } }
body { margin: 0 auto; padding: 1em; font: 15px/1.5 system-ui, sans-serif; color: var(--ink); background: var(--paper) }
"""
"""The light and dark palettes, named after the terminal styles."""


def new_page(title: str, style: str) -> tuple[Element, Element]:
    """Return a new page and its body element."""
    page = Element("html", lang="en")
    head, body = SubElement(page, "head"), SubElement(page, "body")
    add(head, "meta", {"charset": "utf-8"})
    add(head, "meta", {"http-equiv": "Content-Security-Policy", "content": POLICY})
    add(head, "meta", {"name": "viewport", "content": "width=device-width"})
    add(head, "meta", {"name": "referrer", "content": "no-referrer"})
    add(head, "title", text=title)
    add(head, "style").text = style
    return page, body


def add(parent: Element, tag: str, attributes: Mapping[str, str] | None = None, text: str = "") -> Element:
    element = SubElement(parent, tag, {name: plain_text(value) for name, value in (attributes or {}).items()})
    element.text = plain_text(text)
    return element


def page_text(page: Element) -> str:
    return f"<!doctype html>\n{tostring(page, encoding='unicode', method='html')}\n"
