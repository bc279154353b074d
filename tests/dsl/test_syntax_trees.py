import ast
import gc

import pytest

from graft.syntax_trees import parse_expression, parse_module

SOURCE = "[" + "a + 1, " * 2000 + "]"  # Building its tree starts a garbage collection.


@pytest.mark.parametrize(("parse", "mode"), [(parse_module, "exec"), (parse_expression, "eval")])
def test_parsing_survives_another_parse_during_a_garbage_collection(parse, mode):
    interruptions = []

    def interrupt(phase, info):
        if not interruptions:
            interruptions.append(ast.parse("1"))

    gc.collect()
    gc.callbacks.append(interrupt)
    try:
        tree = parse(SOURCE)
    finally:
        gc.callbacks.remove(interrupt)
    assert interruptions
    assert ast.dump(tree) == ast.dump(ast.parse(SOURCE, mode=mode))
