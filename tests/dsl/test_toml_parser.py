"""TOML with an old tomli. The standard library's parser stands in for it: before 3.15, it reads only TOML 1.0."""

import importlib.util
import sys
import tomllib
from types import SimpleNamespace

import pytest

from graft.utilities import toml_parser

pytestmark = [pytest.mark.pure, pytest.mark.skipif(sys.version_info >= (3, 15), reason="tomllib reads TOML 1.1")]


@pytest.fixture
def old(monkeypatch):
    """Return another copy of the module, which uses tomli 2.0.2."""
    tomli = SimpleNamespace(__version__="2.0.2", loads=tomllib.loads, TOMLDecodeError=tomllib.TOMLDecodeError)
    monkeypatch.setitem(sys.modules, "tomli", tomli)
    spec = importlib.util.spec_from_file_location("old_toml_parser", toml_parser.__file__)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def error_of(module, text):
    with pytest.raises(module.TomlError) as raised:
        module.parse_toml(text)
    return raised.value


@pytest.mark.parametrize("text", ["?", "a = 1\r\nb = \r\n", "a = 1\na = 2\n", "é = 1", 'a = "é', "a = 'x\u2028'\n\n[b"])
def test_errors_are_the_same_in_every_version(old, text):
    assert vars(error_of(old, text)) == vars(error_of(toml_parser, text))


@pytest.mark.parametrize(
    "value",
    [
        "{\n b = 1 }",
        "{ b = 1\n}",
        "{ b = 1, }",
        "{ b = 1 # comment\n}",
        r'"\e"',
        r'"\x41"',
        "07:32",
        "[17:32]",
        "1979-05-27T07:32Z",
        "1979-05-27 07:32",
    ],
)
def test_newer_syntax_gets_an_error_that_names_the_cure(old, value):
    assert "pip install 'tomli>=2.4'" in str(error_of(old, f"a = {value}\n"))


@pytest.mark.parametrize("part", ["a", '"a.\\""', " 'a' "])
@pytest.mark.parametrize("template", ["{} = 1", "[{}]", "x = '''a'''\ny = {{ {} = 1 }}"])
def test_a_key_with_too_many_parts_is_refused(old, part, template):
    with pytest.raises(RecursionError):
        old.parse_toml(template.format(".".join([part] * (sys.getrecursionlimit() + 1))))


@pytest.mark.parametrize("template", ["# {}", 'a = "{}"', "a = '{}'", 'a = """\n"{}\n"""', "a = '''\n{}'''"])
def test_dots_outside_keys_are_not_limited(old, template):
    text = template.format("a." * 2 * sys.getrecursionlimit())
    assert old.parse_toml(text) == tomllib.loads(text)
