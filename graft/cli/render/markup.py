"""Self-contained HTML pages, built as element trees so that user text cannot inject markup."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final
from xml.etree.ElementTree import Element, SubElement, tostring

from graft.utilities.safe_text import plain_text

POLICY: Final = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'"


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


def add_prose(parent: Element, tag: str, text: str) -> Element:
    """Add an element whose `quoted` parts are set as code."""
    first, *parts = re.split(r"`([^`]+)`", text)
    element = add(parent, tag, text=first)
    for code, tail in zip(parts[::2], parts[1::2], strict=True):
        add(element, "code", text=code).tail = plain_text(tail)
    return element


def page_text(page: Element) -> str:
    return f"<!doctype html>\n{tostring(page, encoding='unicode', method='html')}\n"
