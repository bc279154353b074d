"""The digest of a function changes with everything in its module that can affect it."""

import pytest

from graft.worker.cache.function_source import function_digest, is_self_contained

HEAD = "import logging\nfrom graft import flow, task, Retry\nlog = logging.getLogger(__name__)\n"
OTHER = "def other(): return EDIT\n"
MATTERS = {
    "body": "def f(): return EDIT",
    "helper": OTHER + "def g(): return other()\ndef f(): return g()",
    "constant": "A = EDIT\nB = A + 1\ndef f(x=B): return x",
    "augmented": "A = EDIT\nA += 1\ndef f(): return A",
    "redefined": "def f(): return 0\ndef f(): return EDIT",
    "alias": OTHER + "f = other",
    "table": OTHER + "T = {1: other}\ndef f(): return T[1]()",
    "registered": "from lib import register, call\n@register\n" + OTHER + "def f(): return call()",
    "own decorator": "from lib import task\n@task\n" + OTHER + "def f(): pass",
    "default": "def other(x=seed(EDIT)): pass\ndef f(): pass",
    "setup": OTHER + "seed(other())\ndef f(): pass",
    "subclass": "class B(A): x = EDIT\ndef f(): return A.__subclasses__()",
    "import": "import libEDIT\ndef f(): pass",
    "globals": OTHER + "def f(name): return globals()[name]()",
    "eval": OTHER + "def f(text): return eval(text)",
    "own module": OTHER + "import m as me\ndef f(name): return getattr(me, name)()",
    "own name": OTHER + "def f(): return discover(__name__)",
    "string": OTHER + "def f(): return {'python': 'm:other'}",
    "query": "LIMIT = EDIT\ndef f(frame, text): return frame.query(text)",
    "global": "A = 0\ndef other():\n global A\n A = EDIT\ndef f(): return A",
    "mutable": "A = []\ndef other(): A.append(EDIT)\ndef f(): return A",
    "attribute": "import lib\ndef other(): lib.x = EDIT\ndef f(): return lib.x",
    "module getattr": "def __getattr__(name): return EDIT",
    "else of the guard": "if __name__ == '__main__': pass\nelse: A = EDIT\ndef f(): return A",
    "invalid": "def f(: EDIT",
}
IRRELEVANT = {
    "task": "@task(retry=Retry(EDIT))\ndef other(): log.info(EDIT)\n@task\ndef f(): log.info(0)",
    "flow": "def f(): pass\n@flow\ndef main(): return f(EDIT)\nif __name__ == '__main__': main(EDIT)",
    "constant": "A = 60 * EDIT\ndef other(): return A\ndef f(): pass",
    "comment": "def f(): pass  # EDIT",
    "unshared state": "A = []\ndef other(): A.append(EDIT)\ndef f(): pass",
}


def digests(source):
    return {function_digest((HEAD + source).replace("EDIT", edit).encode(), "m:f") for edit in "12"}


@pytest.mark.parametrize("name", MATTERS)
def test_an_edit_that_can_reach_the_function_changes_its_digest(name):
    assert len(digests(MATTERS[name])) == 2


@pytest.mark.parametrize("name", IRRELEVANT)
def test_other_edits_do_not(name):
    assert len(digests(IRRELEVANT[name])) == 1


def test_a_helper_that_imports_the_module_back_makes_all_of_it_count(tmp_path):
    modules = [tmp_path / "steps.py", tmp_path / "helper.py"]
    modules[1].write_text("def g(): return 1")
    assert is_self_contained(modules)
    modules[1].write_text("def g():\n from steps import other\n return other()")
    assert not is_self_contained(modules)
