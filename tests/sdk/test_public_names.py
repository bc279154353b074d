"""`help`, `dir` and type checkers see the whole API, and `from graft import *` binds what it did in the releases."""

import ast
import pydoc
import re
import subprocess
import sys
import textwrap
from collections import Counter
from pathlib import Path

import pytest

import graft
import graft.testing

REFERENCE = Path(__file__).parents[2] / "docs" / "reference"
STAR_IMPORTS = """
    Client Cluster Context Factory KeptFile Next NodeResult Param Planned Retry Secret Skip approval error_of errors_of
    exec_ expression fail finally_ flow fn http index item notify register_codec repeat scope secret shell signal sleep
    state status_of task template until value
"""


def test_a_star_import_binds_the_released_names():
    namespace = {}
    exec("from graft import *", namespace)
    assert namespace.keys() - {"__builtins__"} == set(STAR_IMPORTS.split())


def test_dir_lists_the_api_and_no_helpers():
    assert set(graft._MODULES) <= set(dir(graft))
    assert not {"sys", "import_module", "TYPE_CHECKING", "_MODULES"} & set(dir(graft))


def test_help_has_an_entry_for_every_name():
    text = pydoc.plain(pydoc.render_doc(graft))
    entries = re.findall(r"^    (?:class |async )?(\w+)(?:\(| = )", text, re.MULTILINE)
    assert set(graft._MODULES) - set(entries) == set()


def test_every_name_is_reexported_for_type_checkers():
    """In a `py.typed` package, only the form `import name as name` exports a name that `__all__` omits."""
    tree = ast.parse(Path(graft.__file__).read_text())
    block = next(node for node in tree.body if isinstance(node, ast.If))
    exported = {alias.name: node.module for node in block.body for alias in node.names if alias.asname == alias.name}
    assert exported == graft._MODULES


def test_the_reference_documents_every_name_once():
    text = "".join(page.read_text() for page in REFERENCE.glob("python-api*.md"))
    headings = Counter(re.findall(r"^### `(graft[\w.]+)`$", text, re.MULTILINE))
    names = {f"graft.{name}" for name in graft._MODULES} | {f"graft.testing.{name}" for name in graft.testing.__all__}
    aliases = {"graft.Client", "graft.Rejected"}
    assert names - headings.keys() == aliases
    assert set(headings.values()) == {1}


def test_the_docstring_mentions_only_existing_names():
    assert set(re.findall(r"`(\w+)`", graft.__doc__)) <= set(graft._MODULES)


def test_listing_the_names_imports_none_of_them():
    script = "import graft, sys; dir(graft); print(*(name for name in sys.modules if name.startswith('graft')))"
    modules = subprocess.check_output([sys.executable, "-c", script], text=True).split()
    assert set(modules) == {"graft", "graft.stored_names", "graft.version"}


@pytest.mark.release
@pytest.mark.slow
def test_the_example_in_the_docstring_runs(tmp_path):
    example = re.search(r"::\n\n(.*?)\n\n(?=\S)", graft.__doc__, re.DOTALL)[1]
    (tmp_path / "hello.py").write_text(textwrap.dedent(example))
    assert subprocess.check_output([sys.executable, "hello.py"], cwd=tmp_path, text=True) == "Hello, Ada!\n"
