"""A declared secret fills a secret param of a sub-flow by reference."""

import json

import pytest

from graft.errors import InvalidFlow
from graft.plan import decode, encode
from graft.use_cases.flows.loading import short_secret_warnings
from graft_dsl import compile_text

KEYS = {"staging": "stage-hunter2", "production": "prod-Tr0ub4dor-x", "own": "own-0815"}
PARAM = '[params.key]\ntype = "string"\nsecret = true\n'
PUSH = "[nodes.push]\nrun = 'echo ${#KEY}; echo $KEY >&2'\nenv = { KEY = '${ params.key }' }\n"
DEPLOY = f"{PARAM}{PUSH}[outputs]\nout = '${{ push.out }}'\n"
CALL = "secrets.staging.env = 'STAGING_KEY'\n[nodes.call]\nflow = 'deploy.toml'\n"
WITH = "with = { key = '${ secrets.staging }' }\n"


@pytest.fixture(autouse=True)
def keys(monkeypatch):
    for name, key in KEYS.items():
        monkeypatch.setenv(f"{name.upper()}_KEY", key)


def length_of(name):
    return str(len(KEYS[name]))


def test_each_call_reads_its_own_secret_and_nothing_stores_it(graft, write, tmp_path, monkeypatch):
    write("lib/deploy.toml", DEPLOY)
    write(
        "lib/outer.toml",
        """
        params.token = { type = "string", secret = true }
        secrets.staging.env = "OWN_KEY"
        [nodes.group.nodes.inner]
        flow = "deploy.toml"
        with = { key = "${ params.token }" }
        [nodes.own]
        flow = "deploy.toml"
        with = { key = "${ secrets.staging }" }
        [outputs]
        out = "${ [group.out.inner.out, own.out.out] }"
        """,
    )
    write("production.key", KEYS["production"])
    monkeypatch.delenv("PRODUCTION_KEY")
    write(
        "flow.toml",
        """
        params.given = { type = "string", secret = true }
        secrets.staging.env = "STAGING_KEY"
        secrets.production.file = "production.key"
        nodes.nested = { flow = "lib/outer.toml", with = { token = "${ secrets.staging }" } }
        nodes.mapped = { flow = "lib/deploy.toml", for_each = [1, 2], with = { key = "${ secrets.production }" } }
        nodes.by_value = { flow = "lib/deploy.toml", with = { key = "${ params.given }" } }
        outputs.all = "${ nested.out.out + column(mapped.out, 'out') + [by_value.out.out] }"
        """,
    )
    result = graft("run", "flow.toml", "--given", "given-99", "--id", "r")
    assert result.code == 0, result.err
    assert json.loads(result.out)["all"] == [*map(length_of, ("staging", "own", "production", "production")), "8"]
    shown = [result, graft("logs", "r"), graft("show", "r", "--json"), graft("show", "r", "mapped[0]/push")]
    assert [output.code for output in shown] == [0] * len(shown)
    stored = [path.read_bytes() for path in tmp_path.rglob("*") if path.is_file() and path.name != "production.key"]
    for data in (*stored, *((output.out + output.err).encode() for output in shown)):
        assert not any(key.encode() in data for key in KEYS.values())


def test_undo_and_finally_of_a_deployed_flow_get_the_secret(graft, write, tmp_path):
    record = f"""run = 'echo "${{#KEY}}" >> {tmp_path}/lengths'"""
    tidy = f"[finally.tidy]\n{record}\nenv = {{ KEY = '${{ params.key }}' }}\n"
    write("deploy.toml", f"{PARAM}{PUSH}undo = {{ {record} }}\n[nodes.stop]\nneeds = ['push']\nrun = 'false'\n{tidy}")
    write("flow.toml", f"name = 'release'\n{CALL}{WITH}")
    assert graft("deploy", "flow.toml").code == 0
    assert graft("run", "release").code == 1
    assert (tmp_path / "lengths").read_text().split() == [str(len(KEYS["staging"]))] * 2


def test_missing_secret_is_named_as_its_caller_declared_it(graft, write, monkeypatch):
    monkeypatch.delenv("STAGING_KEY")
    write("deploy.toml", DEPLOY)
    write("flow.toml", CALL + WITH)
    result = graft("run", "flow.toml")
    assert result.code == 1
    assert "the secret staging is not available" in result.err
    assert "STAGING_KEY" in result.err


def test_task_receives_what_it_would_from_a_secret_param(graft, write):
    write(
        "flow.py",
        """
        from typing import Annotated

        from graft import NodeResult, Param, Secret, flow, secret, task

        @task
        def push(key: str, wrapped: Secret) -> str:
            return f"{len(f'{key}')} {type(wrapped).__name__}"

        @task(expands=True)
        def grow() -> NodeResult:
            return NodeResult(None, nodes={"added": {"value": 1}})

        @flow
        def deploy(key: Annotated[str, Param(secret=True)]):
            grow()
            return {"out": push(key, key)}

        @flow
        def main():
            return {"staging": deploy(secret("STAGING_KEY")).out, "production": deploy(secret("PRODUCTION_KEY")).out}
        """,
    )
    result = graft("run", "flow.py:main", "-q")
    assert result.code == 0, result.err
    assert json.loads(result.out) == {name: f"{length_of(name)} Secret" for name in ("staging", "production")}


def test_calls_with_the_same_secret_share_a_block(write, tmp_path, monkeypatch):
    write("deploy.toml", DEPLOY)
    plan = compile_text(f"{CALL}{WITH}[nodes.again]\nflow = 'deploy.toml'\n{WITH}", base=tmp_path).plan
    assert len(plan.blocks) == 2
    assert decode(encode(plan)) == plan
    monkeypatch.setenv("STAGING_KEY", "ab")
    assert len(short_secret_warnings(plan, tmp_path)) == 1


def rejection(text, base):
    with pytest.raises(InvalidFlow) as caught:
        compile_text(text, base=base)
    (diagnostic,) = caught.value.diagnostics
    return diagnostic


@pytest.mark.parametrize(
    ("sub_flow", "reason", "advice"),
    [
        (DEPLOY.replace("secret = true", ""), "is not secret", "secret = true"),
        (PARAM + "pattern = 'x+'\n" + PUSH, "has constraints", "remove"),
        (PARAM + PUSH + "when = \"params.key != ''\"", "reads `params.key`", "`env`"),
        (PARAM + PUSH + "undo.exec = ['echo', '${ params.key }']", "reads `params.key`", "`env`"),
        (PARAM + PUSH + "[outputs]\nkey = '${ params.key }'", "reads `params.key`", "`env`"),
        (PARAM + "[nodes.a]\nrun = 'true'\nstdin = '${ json(params) }'", "`params` as a whole", "by name"),
        (PARAM + "[nodes.a]\nflow = 'inner.toml'\nwith.key = 'x${ params.key }'", "reads `params.key`", "`env`"),
        (PARAM + "[nodes.a]\nflow = 'inner.toml'\nwith.key = '${ params.key }'", "`inner` reads", "`env`"),
    ],
)
def test_sub_flow_that_would_show_the_secret_to_the_engine_is_rejected(write, tmp_path, sub_flow, reason, advice):
    write("inner.toml", PARAM + "[nodes.a]\nvalue = '${ params.key }'")
    write("deploy.toml", sub_flow)
    diagnostic = rejection(CALL + WITH, tmp_path)
    assert diagnostic.code == "GR124"
    assert reason in diagnostic.message
    assert advice in diagnostic.suggestion


@pytest.mark.parametrize(
    ("value", "code", "advice"),
    [
        ("Bearer ${ secrets.staging }", "GR124", "whole value"),
        ("${ secrets.staging if run.id else secrets.staging[1:] }", "GR124", "whole value"),
        ("${ secrets.stagin }", "GR120", "secrets.staging"),
    ],
)
def test_only_a_whole_declared_secret_can_be_passed(write, tmp_path, value, code, advice):
    write("deploy.toml", DEPLOY)
    with pytest.raises(InvalidFlow) as caught:
        compile_text(f"{CALL}with.key = '{value}'", base=tmp_path)
    assert caught.value.diagnostics[0].code == code
    assert advice in caught.value.diagnostics[0].suggestion


def test_async_sub_flow_is_told_to_declare_the_secret(graft, write):
    write(
        "deploy.py",
        """
        from typing import Annotated

        from graft import Param, flow

        @flow
        async def deploy(key: Annotated[str, Param(secret=True)]) -> None:
            pass
        """,
    )
    write("flow.toml", CALL.replace("deploy.toml", "deploy.py:deploy") + WITH)
    result = graft("check", "flow.toml")
    assert "GR124" in result.err + result.out
    assert "call `graft.secret` inside" in result.err + result.out
