"""Redaction fails a step if it would change a value that something reads."""

import pytest

FLOW = """
    [secrets]
    PASSWORD = { env = "DB_PASSWORD" }
    [state]
    image = { type = "string" }
    [nodes.find]
    %s
"""
ASYNC_FLOW = """
    from typing import Annotated
    from graft import Param, flow

    @flow
    async def deploy(password: Annotated[str, Param(secret=True)]):
        return "postgres:16"
"""
DECLARING_FLOWS = """
    import graft
    from graft import flow, secret, shell

    async def log_in(**source):
        await shell("true", env={"PASSWORD": secret("DB_PASSWORD", **source)})

    @flow
    async def from_variable():
        await log_in()
        return "postgres:16"

    @flow
    async def from_file():
        await log_in(file="password.txt")
        return "hunter2:16"

    @flow
    async def raises():
        await log_in()
        raise ValueError("POSTGRES:16".lower())

    @flow
    async def parent():
        return await from_variable()

    @flow
    async def starter():
        return await graft.arun(from_variable)

    @flow
    async def chatters():
        await log_in()
        await shell("echo postgres:1$((2 * 3))")

    @flow
    async def reads():
        await log_in()
        await shell("echo postgres:1$((2 * 3))", output="text")

    @flow
    async def restarts(image: str = ""):
        await log_in()
        await shell("echo postgres", output="none")
        if not image:
            await graft.restart(image="postgres:16")
        return image.upper()
"""


@pytest.fixture(autouse=True)
def common_password(monkeypatch):
    monkeypatch.setenv("DB_PASSWORD", "postgres")


FIND = """run = '''echo '{"image": "postgres:16", "id": 7}' '''\n output = "json"\n cache = "1d"\n"""
REFUSED = "contains a secret, which cannot be stored"


@pytest.mark.parametrize(
    "reader",
    [
        "[nodes.use]\nvalue = '${ find.out.image }'",
        "[nodes.use]\nwhen = 'len(find.out) > 0'\nvalue = 1",
        "[nodes.group.nodes.use]\nrun = 'true'\nenv = { ALL = '${ json(find.out) }' }",
        "[nodes.use]\nrun = 'true'\nneeds = ['find']\nundo = { run = 'true', env = { I = '${ find.out.image }' } }",
        "[finally.use]\nvalue = '${ default(find.out.image, 1) }'",
        "[outputs]\nimage = '${ find.out.image }'",
    ],
)
def test_a_result_that_is_read_fails_its_step_even_if_it_was_cached(graft, write, reader):
    write("flow.toml", FLOW % FIND)
    assert graft("run", "flow.toml").code == 0
    write("flow.toml", FLOW % (FIND + reader))
    result = graft("run", "flow.toml")
    assert (result.code, f"the result {REFUSED}" in result.err) == (1, True), result.err


@pytest.mark.parametrize(
    ("nodes", "reader"),
    [
        (FIND, "find.status"),
        (FIND, "find.out.id"),
        (FIND + "for_each = [1]", "find.out[0].id"),
        ("nodes.a.run = 'echo postgres'\nnodes.b.value = 1", "find.out.b"),
    ],
)
def test_a_secret_in_a_part_that_nothing_reads_is_only_redacted(graft, write, nodes, reader):
    write("flow.toml", FLOW % f"{nodes}\n[outputs]\nread = '${{ {reader} }}'")
    result = graft("run", "flow.toml")
    assert (result.code, "warning" in result.err) == (0, False), result.err


@pytest.mark.parametrize(
    ("nodes", "subject"),
    [
        ("nodes.a.value = 'postgres:16'\nnodes.b.value = '${ a.out }'", "the result"),
        ("nodes.g.nodes.a.run = 'echo postgres'\noutputs.all = '${ g.out }'", "the result"),
        ("nodes.a = { for_each = ['postgres:16'], value = 1 }", "`for_each`"),
        ("nodes.a = { flow = 'sub.toml', with = { image = 'postgres:16' } }", "the param `image` of `sub`"),
        ("nodes.a = { flow = 'sub.toml', with = { key = '${ params.key }' } }", "an output"),
    ],
)
def test_a_secret_param_changes_no_value_of_a_flow(graft, write, nodes, subject):
    key = "params.key = { type = 'string', secret = true, default = '' }\n"
    write("sub.toml", f"name = 'sub'\n{key}params.image.default = ''\nnodes.a.value = 1\noutputs.db = 'postgres:16'")
    write("flow.toml", key + nodes)
    assert graft("run", "flow.toml", "--key", "something-else").code == 0
    result = graft("run", "flow.toml", "--key", "postgres")
    assert (result.code, f"{subject} {REFUSED}" in result.err) == (1, True), result.err


def test_a_state_update_is_never_redacted(graft, write):
    write("update.json", '{"image": "postgres:16"}')
    write("flow.toml", FLOW % 'run = "cat update.json > $GRAFT_STATE"')
    result = graft("run", "flow.toml")
    assert (result.code, f"the state update {REFUSED}" in result.err) == (1, True), result.err


def test_the_redacted_result_of_an_async_run_warns(graft, write):
    result = graft("run", str(write("redacted_deploy.py", ASYNC_FLOW)), "--password", "postgres")
    assert "***:16" in result.out
    assert "flow: the result contains the value of a secret" in result.err


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("name", "code", "expected"),
    [
        ("from_variable", 0, ["***:16", "flow: the result contains the value of a secret"]),
        ("from_file", 0, ["***:16"]),
        ("raises", 1, ["***:16"]),
        ("parent", 1, ["the result contains a secret"]),
        ("starter", 1, ["the result contains a secret"]),
        ("chatters", 0, ["the result contains the value of a secret"]),
        ("reads", 1, ["the result contains a secret"]),
        ("restarts", 0, ["POSTGRES:16"]),
    ],
)
def test_the_outcome_of_an_async_flow_is_scanned_for_its_declared_secrets(graft, write, name, code, expected):
    write("password.txt", "hunter2")
    result = graft("run", f"{write('declaring_flows.py', DECLARING_FLOWS)}:{name}")
    output = result.out + result.err
    assert result.code == code, output
    assert [text for text in expected if text not in output] == []
    assert "postgres:16" not in output


def test_a_redacted_log_does_not_warn(graft, write):
    write("flow.toml", FLOW % 'run = "echo postgres:16"\n    output = "none"')
    result = graft("run", "flow.toml")
    assert result.code == 0
    assert "value of a secret" not in result.err


def test_a_once_step_with_a_refused_result_is_known_to_have_taken_effect(graft, write):
    write("flow.toml", FLOW % "run = 'echo postgres'\neffect = 'once'\n[outputs]\nimage = '${ find.out }'")
    summary = graft("run", "flow.toml", "--id", "r").err
    assert "change it if it also occurs in ordinary data" in summary
    for text in (summary, graft("inbox").out, graft("explain", "r/find").out):
        assert ("it took effect, but" in text, "--did" in text, "--did-not" in text) == (True, True, False), text
    assert graft("resolve", "r/find", "--did", "--result", '"db"').code == 0


def test_a_secret_is_redacted_across_the_chunks_of_a_stream(graft, tmp_path, monkeypatch):
    (tmp_path / "answer.py").write_text("""
from graft import flow, secret, task

@task
def reply(ctx, key) -> None:
    for chunk in ("the key ", key.reveal()[:8], key.reveal()[8:], " is no dummy-"):
        ctx.emit(chunk)

@flow
async def answer() -> None:
    await reply(secret("API_KEY"))
""")
    monkeypatch.setenv("API_KEY", "dummy-key-99887766")
    assert graft("run", "answer.py", "--id", "r").code == 0
    assert "the key *** is no dummy-" in graft("stream", "r").out
