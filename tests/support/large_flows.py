"""A flow that passes values above the inline limit through every kind of consumer."""

from __future__ import annotations

ROWS = [{"n": n, "text": str(n) * 400_000} for n in range(4)]
TASKS = """
def rows():
    return [{"n": n, "text": str(n) * 400_000} for n in range(4)]

def grow(text):
    return text * 3

def sizes(values):
    return [len(value) for value in values]
"""
SUBFLOW = """
params.rows.type = "any"
params.text.type = "string"
nodes.count.value = "${ len(params.rows) + len(params.text) }"
outputs = { count = "${ count.out }", text = "${ params.text + 'y' }" }
"""
FLOW = """
[nodes]
rows = { python = "large_tasks:rows", cache = "1d" }
text = { run = "head -c 2000000 /dev/zero | tr '\\\\0' x" }
gate = { needs = ["rows", "text"], %s }
piped = { needs = ["gate"], exec = ["wc", "-c"], stdin = "${ text.out }!", output = "json" }
taken = { needs = ["gate"], when = "${ len(rows.out) == 4 }", value = "${ rows.out[3].n }" }
skipped = { when = "${ len(text.out) < 100 }", value = 1 }
twice = { needs = ["gate"], value = "${ rows.out + rows.out }" }
sizes = { python = "large_tasks:sizes", with.values = "${ grown.out }" }
sub = { needs = ["gate"], flow = "sub.toml", with = { rows = "${ twice.out }", text = "${ text.out }" } }
group.nodes.inner.value = "${ text.out }"

[nodes.grown]
needs = ["gate"]
for_each = "${ rows.out }"
each_key = "${ item.n }"
python = "large_tasks:grow"
with.text = "${ item.text }"

[nodes.loop]
run = "cat"
stdin = "${ default(loop.out, '') + text.out }"
repeat = { until = "${ len(loop.out) > 3000000 }", max = 3 }

[outputs]
rows = "${ rows.out }"
sizes = "${ sizes.out }"
last = "${ grown.out[3][:2] }"
small = "${ [piped.out, default(taken.out, 0), default(skipped.out, 0), sub.out.count, sub.out.text[-2:]] }"
lengths = "${ [len(loop.out), len(group.out.inner)] }"
"""
OUTPUTS = {
    "rows": ROWS,
    "sizes": [1_200_000] * 4,
    "last": "33",
    "small": [2_000_001, 3, 0, 2_000_008, "xy"],
    "lengths": [4_000_000, 2_000_000],
}


def write_flow(directory, gate="value = 1"):
    directory.mkdir(exist_ok=True)
    for name, text in {"large_tasks.py": TASKS, "sub.toml": SUBFLOW, "flow.toml": FLOW % gate}.items():
        (directory / name).write_text(text)
    return directory / "flow.toml"


def has_outputs(outputs):
    """Compare outputs, without a diff of megabytes if they differ."""
    assert outputs | {"rows": None} == OUTPUTS | {"rows": None}
    return outputs["rows"] == ROWS
