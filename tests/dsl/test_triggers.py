"""The declaration of triggers in TOML and Python."""

import pytest

from graft.errors import InvalidFlow
from graft.plan import plan_hash
from graft.plan.deployment import decode_trigger, encode_trigger
from graft_dsl import compile_file
from tests.support.python_flows import compile_python

FLOW = """
graft = 1
name = "load"
secrets.HOOK = { env = "HOOK" }
params.text = { default = "" }
params.key = { type = "string", secret = true, default = "" }
nodes.echo.value = "${ params.text + params.key }"
"""
TRIGGERS = """
[[triggers]]
webhook = "hmac"
secret = "HOOK"
header = "X-Signature"
delivery_id = "${ trigger.body.id }"
when = "trigger.headers['x-event'] == 'push'"
params = { text = "${ trigger.body.ref }" }

[[triggers]]
file = "incoming/*.csv"
params = { text = "${ trigger.path }" }

[[triggers]]
name = "alert"
flow = "extract"
status = ["failed"]

[[triggers]]
flow = ["orders", "web-clicks"]
match = ["day"]
params = { text = "${ trigger.runs['web-clicks'].outputs[trigger.params.day] }" }
"""
PYTHON = """
from graft import expression, flow, shell

@flow(
    secrets={"HOOK": {"env": "HOOK"}},
    triggers=[
        {
            "webhook": "hmac",
            "secret": "HOOK",
            "header": "X-Signature",
            "delivery_id": expression("trigger.body.id"),
            "when": expression("trigger.headers['x-event'] == 'push'"),
            "params": {"text": expression("trigger.body.ref")},
        },
        {"file": "incoming/*.csv", "params": {"text": expression("trigger.path")}},
        {"name": "alert", "flow": "extract", "status": ["failed"]},
        {
            "flow": ["web-clicks", "orders"],
            "match": ["day"],
            "params": {"text": expression("trigger.runs['web-clicks'].outputs[trigger.params.day]")},
        },
    ],
)
def load(text: str = ""):
    return shell("cat", stdin=text)
"""


def compiled(path, text):
    path.write_text(text)
    return compile_python(str(path)) if path.suffix == ".py" else compile_file(path)


def test_defaults_and_encoding(tmp_path):
    webhook, file, flow, join = triggers = compiled(tmp_path / "flow.toml", FLOW + TRIGGERS).triggers
    assert (webhook.name, webhook.header) == ("webhook", "x-signature")
    assert (file.source, file.settle_ms) == (f"{tmp_path}/incoming/*.csv", 10_000)
    assert flow.describe() == "flow extract failed or timed_out"
    assert (join.name, join.flows, join.match) == ("flow", ["orders", "web-clicks"], ("day",))
    assert tuple(decode_trigger(encode_trigger(trigger)) for trigger in triggers) == triggers


def test_python_declares_the_same_triggers(tmp_path):
    expected = compiled(tmp_path / "flow.toml", FLOW + TRIGGERS).triggers
    assert compiled(tmp_path / "triggered_flow.py", PYTHON).triggers == expected


def test_triggers_do_not_change_the_plan_hash(tmp_path):
    path = tmp_path / "flow.toml"
    assert plan_hash(compiled(path, FLOW + TRIGGERS).plan) == plan_hash(compiled(path, FLOW).plan)


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("name = 'a'", "exactly one of"),
        ("file = 'a', flow = 'b'", "exactly one of"),
        ("file = 'a' }, { file = 'b'", "duplicate trigger name"),
        ("file = 'a', name = 'a b'", "invalid trigger name"),
        ("file = 'in/'", "invalid `file`"),
        ("file = '~/in/*'", "invalid `file`"),
        ("file = 's3://bucket/*'", "invalid `file`"),
        ("file = '*.{csv,tsv}'", "invalid `file`"),
        ("file = 'in/**.csv'", "invalid `file`"),
        ("file = 'a', marker = '*.done'", "invalid `marker`"),
        ("file = 'a', status = ['failed']", "`status` requires `flow`"),
        ("file = 'a', params.text = '${ trigger.body }'", "body"),
        ("file = 'a', params.text = '${ params.text }'", "params"),
        ("file = 'a', params.txt = 'a'", "no param `txt`"),
        ("file = 'a', params.key = 'a'", "cannot set the secret param"),
        ("file = 'a', when = 'trigger.size'", "`when`"),
        ("flow = 'load'", "cannot trigger itself"),
        ("flow = 'extract.toml'", "invalid `flow`"),
        ("webhook = 'token'", "needs a `secret`"),
        ("webhook = 'token', secret = 'hunter2'", "must name one of"),
        ("webhook = 'token', secret = 'HOOK', header = 'X-Key: 1'", "invalid `header`"),
        ("webhook = 'token', secret = 'HOOK', delivery_id = 'trigger.body.id'", "constant `delivery_id`"),
        ("webhook = 'stripe', secret = 'HOOK', header = 'X-Slack-Signature'", "signature from Stripe-Signature"),
        ("webhook = 'slack', secret = 'HOOK', header = 'X-Key'", "signature from X-Slack-Signature"),
    ],
)
def test_diagnostics(tmp_path, keys, message):
    with pytest.raises(InvalidFlow) as raised:
        compiled(tmp_path / "flow.toml", f"{FLOW}triggers = [{{ {keys} }}]\n")
    [error] = [diagnostic for diagnostic in raised.value.diagnostics if diagnostic.severity == "error"]
    assert message in error.message


@pytest.mark.parametrize(
    ("keys", "scheme"),
    [
        ("webhook = 'hmac', header = 'Stripe-Signature', delivery_id = '${ trigger.body.id }'", "stripe"),
        ("webhook = 'token', header = 'x-slack-signature'", "slack"),
        ("webhook = 'hmac', header = 'Webhook-Signature'", "standard"),
        ("webhook = 'hmac', header = 'Svix-Signature'", "standard"),
        ("webhook = 'hmac', header = 'Webhook-Signature', delivery_id = '${ hash(trigger.body) }'", None),
        ("webhook = 'stripe', header = 'Stripe-Signature'", None),
    ],
)
def test_header_of_another_scheme_is_a_warning(tmp_path, keys, scheme):
    flow = compiled(tmp_path / "flow.toml", f"{FLOW}triggers = [{{ secret = 'HOOK', {keys} }}]\n")
    expected = [f'set webhook = "{scheme}", and remove `header`'] if scheme else []
    assert [warning.suggestion for warning in flow.warnings if warning.code == "GR522"] == expected


@pytest.mark.parametrize(
    ("when", "count"),
    [
        ("default(trigger.headers['X-Test'], 'no') == 'no'", 1),
        ("'X-Test' not in trigger.headers", 1),
        ("trigger.headers.Host == 'a'", 1),
        ("trigger.headers['x-test'] == trigger.body['X-Test']", 0),
    ],
)
def test_a_header_name_with_capitals_is_a_warning(tmp_path, when, count):
    trigger = f"""triggers = [{{ secret = 'HOOK', webhook = 'token', when = "{when}" }}]\n"""
    assert [warning.code for warning in compiled(tmp_path / "flow.toml", FLOW + trigger).warnings] == ["GR523"] * count


@pytest.mark.parametrize(
    ("trigger", "message"),
    [
        ("flow = ['a', 'b']", "needs `match`"),
        ("flow = []\nmatch = []", "empty list"),
        ("flow = ['a', 'load']\nmatch = []", "cannot trigger itself"),
        ("flow = ['a', 'b.toml']\nmatch = []", "invalid `flow`"),
        ("flow = ['a', 'b']\nmatch = 'day'", "cannot be a string"),
        ("flow = 'a'\nmatch = []\nstatus = ['failed']", "only on successes"),
        ("file = 'a'\nmatch = ['day']", "`match` requires `flow`"),
        ("flow = ['a', 'b']\nmatch = ['day']\nparams.text = '${ trigger.params.dya }'", "dya"),
        ("flow = ['a', 'b']\nmatch = ['day']\nparams.text = '${ trigger.runs.nope.run_id }'", "nope"),
        ("flow = ['a', 'b']\nmatch = ['day']\nparams.text = '${ trigger.outputs.rows }'", "outputs"),
    ],
)
def test_mistakes_in_a_trigger_on_several_flows(tmp_path, trigger, message):
    with pytest.raises(InvalidFlow) as error:
        compiled(tmp_path / "flow.toml", f"{FLOW}[[triggers]]\n{trigger}")
    [diagnostic] = error.value.diagnostics
    assert message in diagnostic.message
