"""`shell(t"…")` passes each value as one word, in a DAG and in an async flow."""

import json
from pathlib import Path

import pytest

WORDS = ["a b; touch injected", "$(touch injected) `touch injected` ${ x }", "*", "", 'it\'s "so"\\\n-n']
FLOW = """
from graft import flow, secret, shell

@flow
{define} main(words: list[str], price: float = 1.5):
    return {wait} {call}
"""
kinds = pytest.mark.parametrize("kind", ["dag", "async"])


def run(graft, write, kind, call):
    define, wait = ("def", "") if kind == "dag" else ("async def", "await")
    write("flow.py", FLOW.format(define=define, wait=wait, call=call))
    return graft("run", "flow.py", "--words", json.dumps(WORDS))


@kinds
def test_each_value_arrives_as_one_word(graft, write, kind):
    values = " ".join(f"{{words[{index}]}}" for index in range(len(WORDS)))
    script = f"""printf '[%s]' {values} {{price:.2f}}.txt {{'a b'!r}} "$(echo {{3}})" "$OWN" """
    result = run(graft, write, kind, f"shell('words', t'''{script}''', env={{'OWN': 'own'}})".replace("'[%s]'", "[%s]"))
    expected = "".join(f"[{word}]" for word in (*WORDS, "1.50.txt", "'a b'", 3, "own"))
    assert json.loads(result.out or "null") == {"result": expected}, result.err
    assert not Path("injected").exists()


@pytest.mark.matrix
@kinds
@pytest.mark.parametrize(
    ("call", "message"),
    [
        ("""shell(t'touch ran "{price}"')""", "`{price}` is inside quotes"),
        ("""shell(t"touch ran 'a {price}'")""", "`{price}` is inside quotes"),
        (r"shell(t'cat > ran <<END\n{price}\nEND')", "inside a here-document"),
        (r"shell(t'touch ran \\{price}')", "after a backslash"),
        ("shell(t'touch ran ${price}')", "after `$`"),
        ("shell(t'touch ran $(({price} + 1))')", "inside arithmetic"),
        ("shell(t'print({price})', shell=['python3', '-c'])", "needs a POSIX shell"),
        ("shell(t'touch ran {[price]}')", "`{[price]}` is not one word"),
        ("shell('touch ran', stdin=t'{price}')", "only the command of `shell`"),
    ],
)
def test_a_value_that_would_not_be_a_word_is_refused(graft, write, kind, call, message):
    result = run(graft, write, kind, call)
    assert (message in result.err, "Traceback" in result.err, Path("ran").exists()) == (True, False, False), result.err
