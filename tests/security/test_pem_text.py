"""TLS settings take PEM text as well as paths, and nothing prints a key."""

import base64
import os
import traceback
from types import SimpleNamespace

import pytest

from graft.config.loader import load
from graft.config.rendering import as_json, render
from graft.errors import GraftError
from graft.executors.dask import settings as dask
from graft.member.server.configuration import tls_files
from graft.platform.tls import create_tls_context
from graft.security.certificate_check import check_certificate
from graft.security.certs import generate_dev_certificates
from graft.security.expiry import expires_at
from graft.security.https import HttpsSecurity
from graft.use_cases.cluster.checks import check_certificates
from graft.use_cases.connections.location import Location

INTACT = {
    "plain": str,
    "escaped": lambda text: text.replace("\n", "\\n"),
    "spaces": lambda text: text.replace("\n", " "),
    "joined": lambda text: text.replace("\n", ""),
    "quoted": lambda text: f'"{text}"',
    "crlf": lambda text: text.replace("\n", "\r\n"),
}
MANGLED = {
    "truncated": lambda text: text[:110],
    "no header": lambda text: text.partition("\n")[2],
    "body": lambda text: "".join(text.splitlines()[1:-1]),
    "base64": lambda text: base64.b64encode(text.encode()).decode(),
    "hex": lambda text: text.encode().hex(),
    "reference": lambda text: f"env:{text[:110]}",
}


@pytest.fixture(scope="module")
def pem(tmp_path_factory):
    files = generate_dev_certificates(tmp_path_factory.mktemp("certs"), "shop", ["a"]).members["a"]
    return SimpleNamespace(
        ca=files.authority.read_text(), cert=files.certificate.read_text(), key=files.key.read_text()
    )


def client(ca, cert, key):
    return Location(servers=("127.0.0.1:1",), tls_ca=ca, tls_cert=cert, tls_key=key)


def member(ca, cert, key):
    values = {"CA": ca, "CERT": cert, "KEY": key}
    return load(environ={f"GRAFT_SECURITY__{name}_FILE": value for name, value in values.items()})


def dask_arguments(ca, cert, key, base):
    settings = dask.Settings("tls://127.0.0.1:1", ca, cert, key)
    context = SimpleNamespace(name="dask", base=base)
    dask.check(settings, context)
    return dask.tls_files(settings, context)


def assert_hidden(key, output):
    assert not any(key[start : start + 16] in output for start in range(len(key) - 16))


@pytest.mark.parametrize("form", INTACT)
def test_text_works_wherever_a_path_does(pem, form):
    ca, cert, key = map(INTACT[form], (pem.ca, pem.cert, pem.key))
    check_certificate(client(ca, cert, key).client_options()["security"].files, "shop", "a")
    files = tls_files(member(ca, cert, key).settings)
    check_certificate(files, "shop", "a")
    assert expires_at(files.certificate, authority=files.authority)
    assert HttpsSecurity(cert, key).current()
    assert len(create_tls_context(ca_file=ca).get_ca_certs()) == 1


@pytest.mark.slow
def test_dask_gets_the_text(pem, tmp_path):
    from distributed import Security

    security = Security(**dask_arguments(pem.ca, pem.cert, pem.key, tmp_path))
    assert len(security.get_connection_args("client")["ssl_context"].get_ca_certs()) == 1


def test_text_leaves_no_file_on_a_platform_without_memory_files(pem, monkeypatch, tmp_path):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    assert HttpsSecurity(pem.cert, pem.key).current()
    assert not os.listdir(tmp_path)


@pytest.mark.parametrize("form", MANGLED)
@pytest.mark.parametrize("setting", ["ca", "cert", "key"])
def test_no_error_quotes_a_mangled_or_misplaced_key(pem, form, setting, tmp_path):
    key = MANGLED[form](pem.key)
    values = vars(pem) | {setting: key}
    for use in (
        lambda: client(**values).client_options(),
        lambda: check_certificates(member(**values)),
        lambda: HttpsSecurity(pem.cert, key),
        lambda: dask_arguments(**values, base=tmp_path),
    ):
        with pytest.raises(GraftError) as raised:
            use()
        assert_hidden(key, "".join(traceback.format_exception(raised.value)) + str(raised.value.hint))


@pytest.mark.parametrize("change", [str, MANGLED["base64"]])
def test_dumps_and_suggested_commands_omit_a_key(pem, change):
    key = change(pem.key)
    loaded = member(pem.ca, pem.cert, key)
    location = client(pem.ca, pem.cert, key)
    assert_hidden(key, f"{render(loaded)} {as_json(loaded)} {tls_files(loaded.settings)} {location} {location.flags}")


def test_a_long_path_is_still_a_path(pem, tmp_path):
    file = tmp_path / ("k" * 70)
    file.write_text(pem.key)
    assert client(pem.ca, pem.cert, str(file)).client_options()["security"].files.key == file
    with pytest.raises(GraftError, match=f"{file}.key: No such file"):
        client(pem.ca, pem.cert, f"{file}.key").client_options()
