"""`graft retry` of a run whose flow has been deployed again."""

from tests.support.screens import without_digest

FLOW = "graft = 1\nname = 'etl'\nnodes.a.value = 1\nnodes.b = { needs = ['a'], run = 'sh check.sh' }\n"


def test_a_retry_reports_the_current_version_and_uses_it_on_request(graft, write):
    write("src/flow.toml", FLOW)
    for script in ("false", "true"):
        write("src/check.sh", script)
        graft("deploy", "src")
        assert graft("run", "etl", "--id", "r").code == 1
    plain = graft("retry", "r", "b", "--plan").err
    assert "version 2 of etl is current, but this retry uses version 1" in plain
    assert "graft retry r --from b --upgrade" in plain
    preview = graft("retry", "r", "--upgrade", "--plan").err
    assert without_digest(preview).splitlines() == [
        "retry r (etl) on version 2, generation 2",
        "  runs: b",
        "  keeps: a",
    ]
    assert graft("retry", "r", "--upgrade").code == 0
    assert "version" not in graft("retry", "r", "b", "--plan").err
