"""The results of runs: `graft runs --results`, and the files that a server does not offer."""

import json

from tests.support.background import background_server

FLOW = """
params.rate = { type = "float" }
params.token = { type = "string", secret = true, default = "" }
nodes.score.value = "${ 1 / params.rate }"
outputs.score = "${ score.out }"
"""
SCRIPT = """
echo totals > report.txt; ln -s report.txt latest.txt; echo slides > deck.key; echo chain > chain.pem
echo own > own; chmod 600 own; mkdir empty node_modules; echo tool > node_modules/x; echo old > old.key; rm old.key
for number in $(seq 10 18); do ln -s report.txt z$number; done
"""


def test_runs_can_be_listed_with_their_params_and_outputs(graft, write):
    write("flow.toml", FLOW)
    for rate in ("0", "0.5"):
        graft("run", "flow.toml", "--rate", rate, "--token", "hunter2-hunter2")
    listed = graft("runs", "--json", "--results").out
    assert [(run["params"], run["outputs"]) for run in map(json.loads, listed.splitlines())] == [
        ({"rate": 0.5, "token": "***"}, {"score": 2.0}),
        ({"rate": 0.0, "token": "***"}, None),
    ]
    assert graft("runs", "--results").out == listed
    assert '"params"' not in graft("runs", "--json").out


def test_files_that_cannot_be_downloaded_are_named(graft, write, tmp_path):
    write("src/flow.toml", 'name = "build"\nnodes.make = { run = "sh make.sh", artifacts = ["chain.pem"] }')
    write("src/make.sh", SCRIPT)
    with background_server(tmp_path / "server") as address:
        assert graft("deploy", "src/flow.toml", "--server", address).code == 0
        summary = graft("run", "build", "--id", "r", "--server", address).err
        listing = graft("artifacts", "r", "get", "--to", "got", "--server", address)
        named = graft("artifacts", "r", "get", "make", "latest.txt", "--server", address).err
    assert sorted(listing.out.split()) == ["got/make/chain.pem", "got/make/report.txt"]
    for text in (summary, listing.err):
        lines = [line.strip() for line in text.splitlines() if "cannot download" in line]
        assert lines[:3] == [
            "cannot download deck.key, which may hold a credential or a secret, so members do not share it",
            "cannot download latest.txt, which is a symbolic link",
            "cannot download own, which only its owner may read",
        ]
        assert lines[9:] == ["cannot download z16, which is a symbolic link", "cannot download 2 more files"]
    assert named.count("cannot download") == 1
