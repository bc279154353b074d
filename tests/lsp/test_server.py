"""`graft lsp`, tested with a third-party client."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from lsprotocol import types as lsp
from pygls.lsp.client import LanguageClient

from graft.lsp.documents import Document
from graft.lsp.frames import FrameDecoder, encode_frame
from graft.lsp.server import LanguageServer

TEXT = """\
[nodes.größe]
run = "true"

[nodes.a]
run = "true"
timeuot = "5s"

[nodes.b]
env = { X = "😀 ${ a.out }" }
run = "true"
"""


def query_server(path: Path, text: str, questions: Callable[[LanguageClient, str], Awaitable[None]]) -> None:
    """Open `path` in an LSP client, run `questions`, and shut down."""

    async def talk() -> None:
        client = LanguageClient("test", "1")
        await client.start_io(sys.executable, "-m", "graft", "lsp", "--stdio")
        await client.initialize_async(lsp.InitializeParams(capabilities=lsp.ClientCapabilities()))
        client.initialized(lsp.InitializedParams())
        item = lsp.TextDocumentItem(path.as_uri(), "toml", 1, text)
        notifications = client.notifications = asyncio.Queue[Any]()  # type: ignore[attr-defined]

        @client.feature(lsp.TEXT_DOCUMENT_PUBLISH_DIAGNOSTICS)
        def _(params: lsp.PublishDiagnosticsParams) -> None:
            notifications.put_nowait(params.diagnostics)

        client.text_document_did_open(lsp.DidOpenTextDocumentParams(item))
        await questions(client, path.as_uri())
        await client.shutdown_async(None)
        client.exit(None)
        await client.stop()

    asyncio.run(asyncio.wait_for(talk(), 60))


def test_client_can_use_all_features(tmp_path: Path) -> None:
    path = tmp_path / "flow.toml"
    text = TEXT.replace("[nodes.größe]", '[nodes."größe"]')

    async def questions(client: LanguageClient, uri: str) -> None:
        name, wrong = await client.notifications.get()  # type: ignore[attr-defined]
        assert name.code == "GR017"
        assert (wrong.code, wrong.range.start) == ("GR010", lsp.Position(5, 0))
        here = lsp.TextDocumentIdentifier(uri)
        context = lsp.CodeActionContext([wrong])
        actions = await client.text_document_code_action_async(lsp.CodeActionParams(here, wrong.range, context))
        assert [action.title for action in actions or ()] == ["Replace with timeout"]
        at = lsp.Position(8, TEXT.split("\n")[8].index("a.out") + 1)  # an emoji is two UTF-16 code units
        definition = await client.text_document_definition_async(lsp.DefinitionParams(here, at))
        assert definition.range.start == lsp.Position(3, 7)
        edit = await client.text_document_rename_async(lsp.RenameParams(here, at, "c"))
        assert edit is not None
        assert edit.changes is not None
        assert [text_edit.new_text for text_edit in edit.changes[uri]] == ["c", "c.out"]
        shown = await client.text_document_hover_async(lsp.HoverParams(here, at))
        assert shown is not None
        assert "string" in shown.contents.value
        offered = await client.text_document_completion_async(lsp.CompletionParams(here, lsp.Position(2, 0)))
        assert "retry" in [completion.label for completion in offered]
        symbols = await client.text_document_document_symbol_async(lsp.DocumentSymbolParams(here))
        assert [symbol.name for symbol in symbols or ()][-2:] == ["a", "b"]
        options = lsp.FormattingOptions(2, True)
        assert await client.text_document_formatting_async(lsp.DocumentFormattingParams(here, options))

    query_server(path, text, questions)


def test_diagnostics_and_completions_follow_edits(tmp_path: Path) -> None:
    head = '[nodes.fetch]\nrun = "a"\nreturns = { total = "int" }\n[nodes.b]\n'

    async def questions(client: LanguageClient, uri: str) -> None:
        assert not await client.notifications.get()  # type: ignore[attr-defined]
        here = lsp.TextDocumentIdentifier(uri)
        references = await client.text_document_references_async(
            lsp.ReferenceParams(context=lsp.ReferenceContext(True), text_document=here, position=lsp.Position(0, 8))
        )
        assert [location.range.start.line for location in references or ()] == [0, 4]
        for version, (typed, meant) in enumerate(
            {"fe": "fetch", "fetch.out.t": "total", "start": "starts_with"}.items(), 2
        ):
            change = lsp.TextDocumentContentChangeWholeDocument(f'{head}value = "${{ {typed} }}"\n')
            document = lsp.VersionedTextDocumentIdentifier(version, uri)
            client.text_document_did_change(lsp.DidChangeTextDocumentParams(document, [change]))
            (wrong,) = await client.notifications.get()  # type: ignore[attr-defined]
            at = lsp.Position(4, len('value = "${ ') + len(typed))
            assert wrong.range.end == at
            offered = await client.text_document_completion_async(lsp.CompletionParams(here, at))
            assert meant in [completion.label for completion in offered]

    query_server(tmp_path / "flow.toml", head + 'value = "${ fetch.out }"\n', questions)


def test_non_lsp_input_is_rejected() -> None:
    result = subprocess.run(
        [sys.executable, "-m", "graft", "lsp"], input=b"hello\r\n\r\n", capture_output=True, timeout=60, check=False
    )
    assert result.returncode == 2
    assert b"expected a Language Server Protocol message" in result.stderr
    assert b"Traceback" not in result.stderr


def test_fragmented_messages_are_reassembled() -> None:
    data = encode_frame({"a": "ö"}) + encode_frame({"b": 2})
    frames = FrameDecoder()
    messages = [message for at in range(len(data)) for message in frames.feed(data[at : at + 1])]
    assert messages == [{"a": "ö"}, {"b": 2}]


def test_server_continues_after_invalid_request() -> None:
    server = LanguageServer()

    def send_request(method: str, **params: Any) -> Any:
        return list(server.handle({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}))

    assert (
        send_request("textDocument/hover", textDocument={"uri": "file:///nowhere"}, position={})[0]["error"]["code"]
        == -32602
    )
    assert send_request("textDocument/moniker")[0]["error"]["code"] == -32601
    assert send_request("initialize")[0]["result"]["serverInfo"]["name"] == "graft"


def test_handler_exception_does_not_end_session(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object, **__: object) -> None:
        raise IndexError("no such place")

    server, about = LanguageServer(), {"uri": "file:///p/flow.toml", "text": "[nodes.a]\nrun = 'true'\n"}
    list(server.handle({"method": "textDocument/didOpen", "params": {"textDocument": about}}))
    monkeypatch.setattr("graft.lsp.documents.inspect_text", fail)
    (notification,) = server.publish_diagnostics()
    assert "no such place" in notification["params"]["diagnostics"][0]["message"]
    params = {"textDocument": about, "position": {"line": 0, "character": 8}}
    (answer,) = server.handle({"id": 1, "method": "textDocument/hover", "params": params})
    assert "no such place" in answer["error"]["message"]


def test_non_flow_toml_is_ignored() -> None:
    server = LanguageServer()
    document = {"uri": "file:///p/pyproject.toml", "text": '[project]\nname = "x"\n'}
    assert not list(server.handle({"method": "textDocument/didOpen", "params": {"textDocument": document}}))
    (notification,) = server.publish_diagnostics()
    assert notification["params"]["diagnostics"] == []


def test_positions_count_utf_16() -> None:
    document = Document("file:///flow.toml", "a\n😀b\n")
    assert document.offset({"line": 1, "character": 2}) == 3
    assert document.position(3) == {"line": 1, "character": 2}
    assert document.offset({"line": 9, "character": 0}) == 5
