"""Sphinx configuration. The build needs no network access."""

import tomllib
from pathlib import Path
from typing import Any

from graft import __version__

project = "Graft"
author = "the Graft authors"
copyright = author
release = version = __version__

extensions = ["myst_parser", "sphinx_inline_tabs", "sphinx_reredirects"]
myst_enable_extensions = ["colon_fence", "deflist"]
myst_heading_anchors = 4
suppress_warnings = ["misc.highlighting_failure"]  # the diagnostics page shows deliberately invalid TOML
exclude_patterns = ["_build"]
html_theme = "furo"
html_title = f"Graft {__version__}"
html_copy_source = False

redirects = {
    f"{directory}/{old}": "../{}.html{}{}".format(*new.partition("#"))
    for directory, moves in tomllib.loads(Path(__file__).with_name("redirects.toml").read_text("utf-8")).items()
    for old, new in moves.items()
}
redirect_html_template_file = "redirect.html"  # the default template cannot redirect to a section

UNSEARCHED = ("internals/", "decisions/")
# The search ranks a main index entry above every other match. Each term leads to a section of a guide.
SEARCH_TERMS = {
    "write/errors": {"retry": "retry-a-task", "retries": "retry-a-task", "undo": "undo-completed-steps"},
    "write/values": {"cache": "cache-results", "caching": "cache-results"},
    "write/messages": {"signal": "wait-for-a-signal"},
    "run/schedules": {"schedule": "run-a-flow-on-a-schedule", "cron": "run-a-flow-on-a-schedule"},
}


def tune_search(app: Any, doctree: Any) -> None:
    from sphinx import addnodes  # The tests read this file without Sphinx.

    page = app.env.docname
    if page.startswith(UNSEARCHED):
        app.env.metadata[page]["no-search"] = ""
    for term, section in SEARCH_TERMS.get(page, {}).items():
        assert section in doctree.ids, f"{page} has no section {section}"
        doctree.append(addnodes.index(entries=[("single", term, section, "main", None)]))


def setup(app: Any) -> None:
    app.connect("doctree-read", tune_search)
