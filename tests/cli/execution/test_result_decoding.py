"""A command's output is decoded as UTF-8 without its BOM. Invalid bytes fail the step if its result matters."""

import json
from pathlib import Path

import pytest

PRINT = "[nodes.names]\nrun = 'echo >> attempts; cat names.csv'\nretry = { attempts = 2, initial = '1ms' }\n"
READ = "[outputs]\nnames = '${ names.out }'"
LATIN_1 = "pâte\n".encode("latin-1")
ERROR = "the command's output is not UTF-8 text: byte 1"


@pytest.mark.parametrize(("output", "expected"), [("text", "pâte"), ("lines", ["pâte"])])
def test_a_bom_is_dropped(graft, write, output, expected):
    Path("names.csv").write_text("pâte\n", "utf-8-sig")
    write("flow.toml", f"{PRINT}output = '{output}'\n{READ}")
    assert json.loads(graft("run", "flow.toml").out) == {"names": expected}


@pytest.mark.parametrize("keys", [READ, "output = 'lines'", "output = 'json'", "returns = 'string'"])
def test_invalid_bytes_fail_the_step_without_a_retry(graft, write, keys):
    Path("names.csv").write_bytes(LATIN_1)
    write("flow.toml", PRINT + keys)
    result = graft("run", "flow.toml")
    assert (result.code, ERROR in result.err, Path("attempts").read_text()) == (1, True, "\n"), result.err


def test_output_that_nothing_reads_is_harmless_and_is_not_reused_by_a_reader(graft, write):
    Path("names.csv").write_bytes(LATIN_1)
    flow = "[nodes.names]\nrun = 'cat names.csv'\ncache = '1d'\n"
    write("flow.toml", flow)
    result = graft("run", "flow.toml")
    assert (result.code, "warning" in result.err) == (0, False), result.err
    write("flow.toml", flow + READ)
    assert ERROR in graft("run", "flow.toml").err


@pytest.mark.parametrize(("options", "code"), [("", 0), ("output='text'", 1)])
def test_an_async_flow_declares_that_it_reads_the_output(graft, write, options, code):
    Path("names.csv").write_bytes(LATIN_1)
    source = f"import graft\n@graft.flow\nasync def main():\n    await graft.shell('cat names.csv', {options})"
    result = graft("run", str(write(f"decoding_{code}.py", source)))
    assert (result.code, ERROR in result.err) == (code, True), result.err


@pytest.mark.parametrize(("reader", "code"), [("len(names.out)", 0), ("len(names.out) + len(names.out[0])", 1)])
def test_counting_the_items_of_a_map_does_not_read_them(graft, write, reader, code):
    Path("names.csv").write_bytes(LATIN_1)
    write("flow.toml", f"{PRINT}for_each = [1]\n[outputs]\ncount = '${{ {reader} }}'")
    result = graft("run", "flow.toml")
    assert (result.code, 'output = "none"' in result.err) == (code, bool(code)), result.err
