"""Split a poem into lines, count the words in each, and report. `graft run flow.py --help` lists the params."""

from typing import Annotated, TypedDict

from graft import Param, flow, fn, shell, task

POEM = """\
The rain has a thousand small hammers,
the roof is its only drum.
"""


class Line(TypedDict):
    text: str
    words: int


@task
def split(poem: str) -> list[str]:
    return poem.splitlines()


@task(retry={"attempts": 3}, timeout="10s")
def count(line: str, shortest: int) -> Line:
    return {"text": line, "words": sum(len(word) >= shortest for word in line.split())}


@flow(name="NAME")
def main(shortest: Annotated[int, Param("the minimum word length", min=1)] = 4):
    """Count the long words of every line."""
    lines = count.map(split(POEM), shortest=shortest, max_parallel=2)
    words = fn.sum(lines.column("words"))
    shell("report", t"echo {words} long words | tee report.txt", output="none")
    return {"lines": lines, "words": words}
