"""The file patterns that a Python step spells out."""

import ast
from functools import partial

from graft.executors.jobs.run_files import file_patterns
from graft.plan import Node
from graft.plan.actions import PythonAction


def test_a_module_is_parsed_once_for_each_version_of_its_source(tmp_path, monkeypatch):
    def parse(original, source, *arguments, **keywords):
        parsed.append(source)
        return original(source, *arguments, **keywords)

    parsed, node = [], Node("load", PythonAction("steps:load"))
    monkeypatch.setattr(ast, "parse", partial(parse, ast.parse))
    for pattern in ("*.csv", "*.csv", "*.tsv", "*.tsv"):
        (tmp_path / "steps.py").write_text(f"def load():\n    return {pattern!r}\n")
        assert file_patterns(node, b"", tmp_path) == {pattern}
    assert len(parsed) == 2
