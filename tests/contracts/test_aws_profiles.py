"""The AWS config file. Only the last test opens a store, with a loopback endpoint and explicit credentials."""

import os
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from graft.errors import UsageError
from graft.storage.blobs import objects
from graft.storage.blobs.objects import PermanentStorageError, open_objects

KEYS = "aws_access_key_id = a\naws_secret_access_key = hunter2\n"


@pytest.fixture
def configure(tmp_path):
    def configure(config, keys="", **variables):
        (tmp_path / "config").write_text(config)
        if keys:
            (tmp_path / "credentials").write_text(keys)
        files = {"AWS_CONFIG_FILE": "config", "AWS_SHARED_CREDENTIALS_FILE": "credentials"}
        return {name: str(tmp_path / file) for name, file in files.items()} | variables

    return configure


@pytest.mark.parametrize(
    ("config", "keys", "problem"),
    [
        ("", "", "no keys for profile prod"),
        (f"[prod]\n{KEYS}", "", "no keys for profile prod"),
        ("[profile prod]\nsso_session = a\n", "", "sso_session"),
        ("[profile prod]\nrole_arn = a\nsource_profile = default\n", f"[default]\n{KEYS}", "role_arn"),
        ("", "[prod]\ncredential_process = hunter2\n", "credential_process"),
        ("hunter2", "", "not a valid INI file"),
    ],
)
def test_a_selected_profile_that_cannot_be_honoured_is_an_error(configure, config, keys, problem):
    with pytest.raises(UsageError, match=problem) as raised:
        objects.aws_credentials(configure(config, keys, AWS_PROFILE="prod"))
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("config", "keys", "problem"),
    [
        ("[default]\nsso_start_url = a\n", "", "sso_start_url"),
        ("[default]\nrole_arn = a\n", f"[default]\n{KEYS}", "role_arn"),
        ("broken", f"[default]\n{KEYS}", "not a valid INI file"),
    ],
)
def test_other_unusable_settings_are_ignored_with_a_warning(configure, caplog, config, keys, problem):
    assert bool(objects.aws_options(configure(config, keys))) == bool(keys)
    assert problem in caplog.text


def test_a_profile_may_only_set_the_region_for_the_machines_role(configure):
    config = "[default]\nregion = a\n[profile prod]\nregion = b\nendpoint_url = http://127.0.0.1:1\n"
    assert objects.aws_options(configure(config, AWS_PROFILE="prod")) == {"region": "b"}
    assert objects.aws_options(configure(config)) == {"region": "a"}
    for name in ("AWS_REGION", "AWS_DEFAULT_REGION"):
        assert objects.aws_options(configure(config, **{name: "c"})) == {}


def test_keys_come_with_their_endpoint(configure):
    variables = configure(f'[profile "my store"]\n{KEYS}endpoint_url = http://127.0.0.1:1\n', AWS_PROFILE="my store")
    options = objects.aws_options(variables)
    assert options["credential_provider"]()["secret_access_key"] == "hunter2"
    assert options["endpoint"] == "http://127.0.0.1:1"
    assert "endpoint" not in objects.aws_options(variables | {"AWS_ENDPOINT_URL": "http://127.0.0.1:2"})


def test_requests_are_signed_for_the_profiles_region_and_a_wrong_one_is_permanent(configure, monkeypatch):
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            signatures.append(self.headers["Authorization"])
            self.send_response(301)
            self.end_headers()

    signatures = []
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        variables = configure("[default]\nregion = eu-west-1\n", AWS_ACCESS_KEY_ID="a", AWS_SECRET_ACCESS_KEY="b")
        for name, value in (variables | {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}"}).items():
            monkeypatch.setenv(name, value)
        Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            with pytest.raises(PermanentStorageError, match="AWS_REGION"):
                open_objects("s3://bucket/files").claim("a")
        finally:
            server.shutdown()
    assert "/eu-west-1/s3/" in signatures[0]
