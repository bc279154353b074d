"""Suggestions for syntax borrowed from other tools."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from graft.errors import InvalidFlow
from graft.utilities.confusables import CONFUSABLES
from graft_dsl import Diagnostic, compile_file, compile_text, explain
from graft_dsl.grammar.foreign_syntax import ADVICE, SYNONYMS
from graft_dsl.grammar.keys import MODIFIERS, TOP_LEVEL_KEYS
from graft_dsl.grammar.translations import TRANSLATIONS
from graft_dsl.kinds import KINDS
from graft_dsl.python.hints import translate_to_python

NODE = "[params.x]\ntype = 'string'\n[nodes.a]\nvalue = 'x'\n[nodes.b]\n"


def list_diagnostics(text: str) -> list[Diagnostic]:
    try:
        return [warning for warning in compile_text(text).warnings if isinstance(warning, Diagnostic)]
    except InvalidFlow as error:
        return [diagnostic for diagnostic in error.diagnostics if isinstance(diagnostic, Diagnostic)]


def test_synonym_and_advice_tables_are_consistent() -> None:
    ours = {*KINDS, *MODIFIERS}
    assert set(SYNONYMS.values()) <= {*ours, *TOP_LEVEL_KEYS}
    assert TRANSLATIONS.keys() <= SYNONYMS.keys()
    assert not ADVICE.keys() & (ours | SYNONYMS.keys())


@pytest.mark.parametrize("key", [key for key, name in SYNONYMS.items() if name in MODIFIERS or name in KINDS])
def test_synonym_is_preferred_over_a_similar_spelling(key: str) -> None:
    diagnostic = next(
        diagnostic for diagnostic in list_diagnostics(f"[nodes.a]\n{key} = 1") if diagnostic.code == "GR010"
    )
    assert SYNONYMS[key] in (diagnostic.suggestion or "")


@pytest.mark.parametrize(
    ("key", "suggestion"),
    [
        ("retries = 3", "retry = { attempts = 4 }, which includes the first attempt"),
        ("Retries = '3'", "retry = { attempts = 4 }"),
        ("retries = 'many'", "retry = { attempts = … }"),
        ("max_attempts = 3", "retry = { attempts = 3 }"),
        ("retry_delay = 5", 'retry = { initial = "5s" }'),
        ("depends-on = 'a'", 'needs = ["a"]'),
        ("depends_on = ['build', 'test']", 'needs = ["build", "test"]'),
        ("depends_on = { db = { condition = 'healthy' } }", 'needs = ["db"]'),
        ("depends_on = [1]", 'needs = ["NODE"]'),
        ("upstream = ['a']", 'needs = ["a"]'),
        ("timeout-minutes = 5", 'timeout = "5m"'),
        ("timeout-minutes = '${{ x }}'", 'timeout = "…m"'),
        ("timeout_seconds = 1.5", 'timeout = "1.5s"'),
        ("trigger_rule = 'all_done'", 'join = "all_done"'),
        ("trigger_rule = 'one_failed'", 'join = "any_failed"'),
        ("trigger_rule = 'other'", 'join = "RULE"'),
        ("allow_failure = false", 'on_failure = "fail"'),
        ("unless = 'params.x'", 'when = "not (params.x)"'),
        ("if = 'params.x > 1'", 'when = "params.x > 1"'),
        ("if = 'always()'", '`join = "all_done"`'),
        ("if = '${{ failure() }}'", "`catch`"),
        ("while = 'true'", "repeat = { until = "),
        ("schedule = '@daily'", '[[schedules]] table with cron = "0 6 * * *"'),
        ("image = 'debian'", "docker run"),
        ("memory = '4GiB'", "resources = { cpu = 2, memory"),
        ("limits = { cpu = 1 }", "`resources`"),
        ("strategy = { matrix = {} }", "`matrix`"),
        ("secrets = 'inherit'", "`[secrets]`"),
        ("steps = []", "`nodes`"),
        ("deps = ['b']", 'needs = ["b"]'),
        ("desc = 'x'", "`doc`"),
        ("sources = ['*.c']", '"file:src/*.c"'),
        ("generates = ['a.out']", "output_path"),
        ("ignore_error = true", 'on_failure = "continue"'),
        ("dotenv = ['.env']", "--env-file"),
        ("env_file = '.env'", "--env-file"),
        ("extends = 'base'", "`use`"),
        ("healthcheck = {}", "`ready`"),
        ("watch = true", "[[triggers]]"),
        ("user = 'root'", "docker run"),
    ],
)
def test_keys_of_other_tools(key: str, suggestion: str) -> None:
    (diagnostic,) = list_diagnostics(f"[nodes.a]\nrun = 'true'\n{key}")
    assert suggestion in (diagnostic.suggestion or "")


@pytest.mark.parametrize(
    ("value", "code", "suggestion"),
    [
        ("value = '${{ params.x }}'", "GR110", "`${ params.x }`"),
        ("value = '${{params.x}} and more'", "GR110", "`${ params.x }`"),
        ("value = 1\nwhen = '{{ params.x }}'", "GR110", "`${ params.x }`"),
        ("value = ['{{ params.x }}']", "GR229", "`${ params.x }`"),
        ("run = 'true'\nenv = { X = '{{params.x}}' }", "GR229", "`${ params.x }`"),
        ("run = 'echo ${{ params.x }}'", "GR025", 'env = { X = "${ params.x }" }'),
        ("run = 'echo ${{ github.sha }}'", "GR211", 'env = { SHA = "…" }'),
        ("run = 'echo \"on ${ matrix.os }\"'", "GR211", 'env = { OS = "…" }'),
        ("run = 'echo ${ name }'", "GR211", 'env = { NAME = "…" }'),
        ("run = 'true'\nwhen = 'always()'", "GR105", '`join = "all_done"`'),
        ("run = 'true'\nshell = 'bash'", "GR012", '["bash", "-c"]'),
        ("run = 'true'\nshell = 'bash -e'", "GR012", '["bash", "-e", "-c"]'),
        ("run = 'true'\nshell = 'python3'", "GR012", '["python3", "-c"]'),
        ("run = 'true'\nshell = ['/bin/bash', '-e']", "GR031", '["/bin/bash", "-e", "-c"]'),
        ("exec = ['ls -l']", "GR213", 'exec = ["ls", "-l"]'),
        ("exec = 'ls -l'", "GR012", '["ls", "-l"]'),
        ("http = 'http://x'\nretry = { on = [503] }", "GR012", '"http.503"'),
        ("http = 'http://x'\nretry = { on = 503 }", "GR012", '["http.503"]'),
        ("http = 'http://x'\nretry = { on = ['exit.503'] }", "GR027", '"http.503"'),
        ("run = 'true'\nretry = { on = [3] }", "GR012", '"exit.3"'),
        ("run = 'echo {{ params.x }}'", "GR229", 'env = { VALUE = "${ params.x }" }'),
        ("run = 'echo {{ params.x }}'", "GR229", """env = { TEXT = "${ '{{' } params.x }}" }"""),
        ("value = '{{ params.x }}'", "GR229", "`${ '{{' } params.x }}`"),
        ("exec = ['echo', '{{ item }}']", "GR211", "`${ item }`"),
        ("value = \"${ split(params.x, '\\n') }\"", "GR101", r"write `\\n`"),
        ("value = \"${ f'{params.x}\\n' }\"", "GR101", r"write `\\n`"),
        ("value = '''${ split(params.x, '\\') }'''", "GR101", "a backslash is written"),
        ("for_each = [1]\ntolerate = '33.4%'\nvalue = 1", "GR014", '"33%"'),
        ("for_each = [1]\ntolerate = '250 %'\nvalue = 1", "GR014", '"100%"'),
        ("run = 'true'\ntimeout = '0s'", "GR014", "omit the key"),
    ],
)
def test_values_of_other_tools(value: str, code: str, suggestion: str) -> None:
    (diagnostic,) = list_diagnostics(NODE + value)
    assert (diagnostic.code, suggestion in (diagnostic.suggestion or "")) == (code, True), diagnostic


@pytest.mark.parametrize(
    "value",
    [
        "value = \"${ {'a': 1} }\"",
        "value = \"${{'a': 1}}\"",
        "run = \"docker ps --format '{{.Names}}'\"",
        "run = 'echo {{a,b},c}'",
        "run = \"echo '${{ github.sha }}' > ci.yml\"",
        "run = \"cat <<'END'\\n${{ github.sha }}\\nEND\"",
        "run = 'console.log(`${ x.b }`)'\nshell = ['node', '-e']",
        "run = 'echo ${X%.txt} ${X:-a.b} ${ date; }'",
        "run = 'true'\nshell = ['bash', '-ec']",
        "run = 'true'\nshell = ['bash', 'wrapper.sh']",
        "exec = ['ls', 'my file']",
        "value = '{{ .Values.x }}'",
    ],
)
def test_intentional_braces_are_accepted(value: str) -> None:
    assert list_diagnostics(NODE + value) == []


@pytest.mark.parametrize("char", sorted(CONFUSABLES.keys() - {"\r"}))
@pytest.mark.parametrize("text", ["[nodes.a]\n{}run = 'x'", "[nodes.a]\nrun {}= 'x'", "[nodes.a]\nrun = {}x"])
def test_confusable_character_is_identified(text: str, char: str) -> None:
    (diagnostic,) = list_diagnostics(text.format(char))
    what, instead = CONFUSABLES[char]
    assert (diagnostic.code, diagnostic.suggestion) == ("GR001", instead)
    assert what in diagnostic.message
    assert diagnostic.source_line[diagnostic.column - 1] == char


@pytest.mark.parametrize("char", sorted(CONFUSABLES.keys() - {"\r", "…"}))
def test_confusable_character_is_identified_in_expressions(char: str) -> None:
    (diagnostic,) = list_diagnostics(f"[nodes.a]\nvalue = '''${{ 1 {char}+ 2 }}'''")
    assert (diagnostic.code, diagnostic.suggestion) == ("GR101", CONFUSABLES[char][1])


def test_confusable_characters_are_allowed_in_strings() -> None:
    every = "".join(CONFUSABLES.keys() - {"\r"})
    assert list_diagnostics(f"[nodes.a]\nvalue = '''{every}'''\n[nodes.b]\nvalue = '''${{ len('{every}') }}'''") == []


@pytest.mark.parametrize(
    ("text", "suggestion"),
    [
        ("env = { A = 'b' }", "[defaults.run]"),
        ("permissions = 'read-all'", "`[secrets]`"),
        ("vars = { A = 'b' }", "`[params]`"),
        ("on.push = {}", "[[triggers]]"),
        ("on.schedule = {}", "[[schedules]]"),
        ("defaults.run.env_file = '.env'", "--env-file"),
        ("concurrency.group = 'a'", "`key`"),
        ("concurrency.cancel-in-progress = true", 'when_full = "cancel_running"'),
        ("params.p = { type = 'string', options = ['a'] }", "`values`"),
        ("params.p = { type = 'string', required = true }", "`default`"),
        ("nodes.b.cmds = ['make', 'make test']", "one command per line"),
        ("nodes.b = { run = 'x', services.db = { run = 'x', ready = 'x', healthcheck = {} } }", "`ready`"),
    ],
)
def test_keys_of_other_tools_in_other_tables(text: str, suggestion: str) -> None:
    (diagnostic,) = list_diagnostics(f"{text}\nnodes.a.run = 'true'")
    assert suggestion in (diagnostic.suggestion or "")


def test_utf_16_is_detected(tmp_path: Path) -> None:
    path = tmp_path / "flow.toml"
    path.write_text("[nodes.a]\nvalue = 1\n", encoding="utf-16")
    with pytest.raises(InvalidFlow, match="UTF-16"):
        compile_file(path)


def test_out_of_range_exit_code_gets_no_suggestion() -> None:
    (diagnostic,) = list_diagnostics("[nodes.a]\nrun = 'true'\nretry = { on = [503] }")
    assert diagnostic.suggestion is None


@pytest.mark.parametrize(
    "attempt",
    ["always = true", "finally = true", "when = 'always'", "when = 'always()'", "if = 'always()'", "join = 'always'"],
)
def test_attempts_at_a_teardown_show_the_header(attempt: str) -> None:
    flow = "[nodes.a]\nrun = 'true'\n[nodes.teardown]\nrun = 'true'\nneeds = ['a']\n"
    (diagnostic,) = list_diagnostics(flow + attempt)
    assert "`[finally.teardown]`, without this key or `needs`" in (diagnostic.suggestion or "")
    assert not list_diagnostics(flow.replace("nodes.teardown", "finally.teardown").replace("needs = ['a']", ""))


@pytest.mark.parametrize("command", ["grep -q 1.0 published.txt", "check.sh", 'test -e "a b"'])
@pytest.mark.parametrize(("header", "key"), [("", "check"), ("", "undo"), ("[on]\n", "failure")])
def test_a_command_in_place_of_a_function_shows_the_table(header: str, key: str, command: str) -> None:
    flow = f"[nodes.a]\nrun = 'true'\neffect = 'once'\n{header}"
    (diagnostic,) = list_diagnostics(f"{flow}{key} = '{command}'")
    corrected = (diagnostic.suggestion or "").split("`")[1]
    assert tomllib.loads(corrected) == {key: {"run": command}}
    assert compile_text(flow + corrected).plan
    assert 'check = { run = "' in explain(diagnostic.code)


@pytest.mark.parametrize("table", ["[sim]", "[sim.mock.a]", "[params.x]\ntype = 'string'"])
def test_a_node_key_that_is_appended_to_another_table(table: str) -> None:
    (diagnostic,) = list_diagnostics(f"[nodes.a]\nrun = 'true'\n{table}\neffect = 'once'")
    assert "`[nodes.NAME]`" in (diagnostic.suggestion or "")


@pytest.mark.parametrize(
    ("text", "suggestion"),
    [
        ("always = true", "`with finally_():`"),
        ("undo = 'test a = b'", '`{"run": "COMMAND"}`'),
        ("[sim]\neffect = 'once'", "set it on the step"),
    ],
)
def test_python_flows_get_these_hints_without_toml(text: str, suggestion: str) -> None:
    (diagnostic,) = list_diagnostics(f"[nodes.a]\nrun = 'true'\n{text}")
    assert suggestion in (translate_to_python(diagnostic).suggestion or "")
