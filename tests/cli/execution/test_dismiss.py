"""`graft dismiss`, on a data directory without a server."""

from graft.cli import main


def test_failed_runs_are_dismissed_by_id_or_by_flow(tmp_path, capsys):
    def graft(*arguments):
        code = main([*arguments, "--data", str(tmp_path / "data")])
        return code, "".join(capsys.readouterr()).strip()

    flow = tmp_path / "f.toml"
    flow.write_text("graft = 1\nname = 'f'\nnodes.a.fail = 'no'\n")
    for run_id in ("first", "second"):
        graft("run", str(flow), "--id", run_id)
    assert graft("dismiss")[0] == 2
    assert graft("dismiss", "first", "--reason", "known") == (0, "dismissed first")
    _, listed = graft("runs", "--where", "failing")
    assert ("first" in listed, "second" in listed) == (False, True)
    assert graft("dismiss", "--flow", "f") == (0, "dismissed second")
    assert graft("dismiss", "--flow", "f") == (0, "f has no failing runs")
