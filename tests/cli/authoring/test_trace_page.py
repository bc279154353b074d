"""The page that `graft sim --html` writes."""

from __future__ import annotations

from collections import Counter
from html.parser import HTMLParser
from pathlib import Path

import pytest

from graft.cli.render.counterexample_page import TOKENS, write_page
from graft.cli.render.counterexamples import ReportedRun
from graft.cli.render.simulation_summary import Assessment
from graft.cli.render.trace_diagram import MAX_MESSAGES
from graft.sim.flow.coverage import CoverageReport
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.flow.traffic import SentMessage, Traffic
from graft_dsl import compile_text
from tests.support.commands import Graft

EXAMPLES = Path(__file__).resolve().parents[3] / "examples"
VOID = {"meta", "input"}


class Page(HTMLParser):
    """A parsed page. `texts` holds each element's text, excluding that of its children."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.tags, self.classes = Counter[str](), Counter[str]()
        self.texts: list[tuple[str, str]] = []
        self.messages: list[str] = []
        self.leases: list[str] = []
        self._open: list[str] = []
        self.feed(path.read_text())
        self.close()
        assert self._open == []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags[tag] += 1
        given = {name: value or "" for name, value in attrs}
        self.classes.update(given.get("class", "").split())
        if given.get("class") == "story":
            self.messages += given["data-messages"].split(",")
            self.leases += given["data-leases"].split(",")
        assert not {"src", "href", "onclick"} & set(given)
        if tag not in VOID:
            self._open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self._open.pop() == tag

    def handle_data(self, data: str) -> None:
        if self._open:
            self.texts.append((self._open[-1], data))


def test_trace_shows_lanes_and_violation(graft: Graft, tmp_path: Path) -> None:
    flow = str(EXAMPLES / "sim-gallery" / "double-charge.toml")
    assert graft("sim", flow, "--explore", "--only", "a@2,b@2", "--html", str(tmp_path / "sim.html")).code == 1
    page = Page(tmp_path / "sim.html")
    assert [text for tag, text in page.texts if tag == "th"] == ["time", "a", "b", "c", "run", "event"]
    assert page.classes["found"] == 1
    assert page.classes["fault"] == 2
    assert page.classes["later"] > 0
    assert page.classes["away"] >= 2
    assert page.classes["leads"] > 10, "the leader dies, and another one follows"
    assert page.classes["first"] >= page.classes["last"] > 2
    assert {message.split()[0] for message in page.messages} == {"elections", "log", "requests", "life"}
    assert sorted(lease[0] for lease in page.leases) == list("00112"), "two members die, and are back"
    assert ("strong", "✗ `charge` took effect twice but is not declared idempotent") in page.texts
    assert any(tag == "pre" and text.startswith("graft sim ") for tag, text in page.texts)


def test_flow_text_is_escaped(graft: Graft, tmp_path: Path) -> None:
    claim = "'</td><script>alert(1)</script>' == 'é&amp;'"
    (tmp_path / "flow.toml").write_text(f'[nodes.a]\nrun = "a"\n[[sim.invariant]]\nat_end = "{claim}"')
    graft("sim", str(tmp_path), "--html", str(tmp_path / "sim.html"))
    page = Page(tmp_path / "sim.html")
    assert page.tags["script"] == 1
    assert ("strong", f"✗ invariant violated at the end of the run: {claim}") in page.texts


def test_page_without_violations(graft: Graft, tmp_path: Path) -> None:
    assert graft("sim", str(EXAMPLES / "hello"), "--seeds", "2", "--html", str(tmp_path / "sim.html")).code == 0
    texts = Page(tmp_path / "sim.html").texts
    assert any(tag == "h1" and text.startswith("No violations") for tag, text in texts)
    assert any(tag == "p" and text.startswith("injected faults: ") for tag, text in texts)
    assert graft("sim", str(EXAMPLES / "hello"), "--seed", "2", "--html", str(tmp_path / "sim.html")).code == 0
    page = Page(tmp_path / "sim.html")
    assert page.classes["found"] == 0
    assert any(tag == "h2" and text.startswith("all invariants held; final status: ") for tag, text in page.texts)


@pytest.mark.slow
def test_message_count_is_limited(tmp_path: Path) -> None:
    """A run that never finishes sends too many messages to draw."""
    compiled = compile_text("graft = 1\nname = 'f'\n[nodes.a]\nrun = 'a'", filename="flow.toml")
    reported = ReportedRun(FlowSimulator.of(compiled.plan, compiled.simulation).run_seed(1), "graft sim flow.toml")
    sent = tuple(SentMessage("log", "a", "b", at_us, 100) for at_us in range(0, 900_000_000, 1_000))
    write_page(
        str(tmp_path / "sim.html"), "flow.toml", "abc", [(reported, Traffic(sent, ()))], Assessment(CoverageReport())
    )
    assert len(Page(tmp_path / "sim.html").messages) == MAX_MESSAGES
    assert (tmp_path / "sim.html").stat().st_size < 120_000


def test_design_tokens_match_the_web_ui() -> None:
    source = (EXAMPLES.parent / "graft/web/ui/src/styles/tokens.css").read_text()
    assert set(TOKENS.splitlines()) - set(source.splitlines()) == set()
