"""An error in a params or settings file names the character and the line."""

import json

import pytest

from graft.config.syntax import _parse_yaml

FLOW = """
params.n.default = 1
params.tags = { type = "list[string]", default = [] }
params.note.default = ""
nodes.a.value = 1
outputs.v = "${ params }"
"""
SPACE = "a no-break space (U+00A0)"


@pytest.fixture
def run_with(graft, write):
    def run(name, text):
        write("flow.toml", FLOW)
        write(name, text)
        return graft("run", "flow.toml", "--params-file", name)

    return run


@pytest.mark.parametrize(("name", "text"), [("params.TOML", "n = 2"), ("p.Yml", "n: 2"), ("p.JSON", '{"n": 2}')])
def test_the_extension_of_a_params_file_matches_in_any_case(run_with, name, text):
    assert json.loads(run_with(name, text).out)["v"]["n"] == 2


def test_the_extension_of_a_flow_file_matches_in_any_case(graft, write):
    write("FLOW.TOML", FLOW)
    assert "graft run FLOW.TOML" in graft("FLOW.TOML").err
    assert "there is no file" in graft("run", "GONE.TOML").err


@pytest.mark.parametrize(
    ("name", "text", "cause"),
    [
        ("p.toml", "note = 'a'\nn\xa0= 2", SPACE),
        ("p.toml", "note = 'a'\r\nn = \u201c2\u201d", "a typographic quote (U+201C)"),
        ("p.json", '{\n"n":\xa02}', SPACE),
        ("p.json", "{\n'n': 2}", "not valid JSON: Expecting property name enclosed in double quotes, found `'`"),
        ("p.json", '{"n": 2\n// note\n}', "found `/`"),
        ("p.json", '{\n"n": 2', "found the end of the text"),
        ("p.yaml", "note: a\nn:\xa02\n", SPACE),
        ("p.yaml", "# note\nn:\xa02\n", SPACE),
        ("p.yaml", "note: a\nn\xa0: 2\n", SPACE),
        ("p.yaml", "tags:\n  -\xa0a\n", SPACE),
    ],
)
def test_a_params_file(run_with, name, text, cause):
    result = run_with(name, text)
    assert (result.code, cause in result.err, "line 2" in result.err) == (2, True, True), result.err
    assert "when its name ends" not in result.err


def test_an_unknown_extension_is_explained(run_with):
    assert "TOML when its name ends in .toml" in run_with("p.txt", "n = 2").err


@pytest.mark.parametrize("text", ["note: a:\xa0b", "note: |-\n  a:\xa0b"])
def test_a_no_break_space_in_text_is_kept(run_with, text):
    assert json.loads(run_with("p.yaml", text).out)["v"]["note"] == "a:\xa0b"


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("s.toml", "[transport]\nlisten_port =\xa07401"),
        ("s.json", '{"transport":\n\xa0{}}'),
        ("s.yaml", "transport:\n\xa0\xa0listen_port: 7401"),
        ("s.yaml", "transport:\n  listen_port:\xa07401"),
        ("s.yaml", "name: a\ntransport:\xa0{}\n"),
    ],
)
def test_a_settings_file(graft, write, name, text):
    write(name, text)
    result = graft("config", "check", name)
    assert SPACE in result.err
    assert f"{name}:2" in result.err or "line 2" in result.err


def test_a_setting_that_follows_its_key_may_contain_a_no_break_space():
    assert _parse_yaml("name: note:\xa0x").tree == {"name": "note:\xa0x"}
