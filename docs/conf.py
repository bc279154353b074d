"""Sphinx configuration. The build needs no network access."""

import tomllib
from pathlib import Path
from typing import Any

from graft import __version__

project = "Graft"
author = "the Graft authors"
copyright = author
release = version = __version__

extensions = ["myst_parser", "sphinx_inline_tabs", "sphinx_llm.txt", "sphinx_reredirects"]
myst_enable_extensions = ["colon_fence", "deflist"]
myst_heading_anchors = 4
suppress_warnings = ["misc.highlighting_failure"]  # the diagnostics page shows deliberately invalid TOML
html_theme = "furo"
html_title = f"Graft {__version__}"
html_copy_source = False

redirects = {
    f"{directory}/{old}": "../{}.html{}{}".format(*new.partition("#"))
    for directory, moves in tomllib.loads(Path(__file__).with_name("redirects.toml").read_text("utf-8")).items()
    for old, new in moves.items()
}
redirect_html_template_file = "redirect.html"  # the default template cannot redirect to a section

# llms.txt and llms-full.txt cover the guides, which fit into a model's context and link to the other pages.
llms_txt_description = "Graft is a durable workflow engine for Python and TOML."
llms_txt_exclude = ["reference/**", "internals/**", "decisions/**"]
llms_txt_full_build = True
llms_txt_nested_enabled = False
llms_txt_suffix_mode = "replace"
llms_txt_build_parallel = False  # A later build reuses the parsed pages.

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


def simplify_for_markdown(app: Any, doctree: Any, page: str) -> None:
    """Replace tabs and warning boxes, which Markdown lacks, and drop the hidden commands of the tests."""
    from docutils import nodes

    if app.builder.format == "html":
        return
    for tab in [node for node in doctree.findall(nodes.container) if node.get("type") == "tab"]:
        label, content = tab.children
        tab.replace_self([nodes.paragraph("", "", nodes.strong(text=label.astext())), *content.children])
    for warning in list(doctree.findall(nodes.warning)):
        label = nodes.paragraph("", "", nodes.strong(text="Warning"))
        warning.replace_self(nodes.block_quote("", label, *warning.children))
    for raw in [node for node in doctree.findall(nodes.raw) if node.astext().lstrip().startswith("<!--")]:
        raw.parent.remove(raw)


def setup(app: Any) -> None:
    app.connect("doctree-read", tune_search)
    app.connect("doctree-resolved", simplify_for_markdown)
