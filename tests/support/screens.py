"""Normalization of command output for golden comparisons."""

from __future__ import annotations

import re
from textwrap import dedent


def without_digest(text: str) -> str:
    """Drop the line with which a preview ends."""
    return re.sub(r"^to run this plan or nothing, .*\n", "", text, flags=re.M)


def steady(text: str) -> str:
    """Replace timestamps, durations and random run ids with placeholders, and drop a plan's digest."""
    text = re.sub(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d(\.\d{3})?", "<moment>", text)
    text = re.sub(r"(started <moment> by )[^\s,]+", r"\1<user>", text)
    text = without_digest(text)
    text = re.sub(r"^ +\d+\.\d\ds  ", "<s>  ", text, flags=re.M)
    text = re.sub(r"\b\d+(\.\d+)?(ms|s)\b", "<took>", text)
    return re.sub(r"\b([a-z]+)-[0-9a-hj-km-np-tv-z]{11}\b", r"\1-<id>", text)


def golden(text: str) -> str:
    return dedent(text).removeprefix("\n")
