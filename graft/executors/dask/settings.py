"""Settings of the Dask executor."""

# ruff: noqa: RUF009  (`setting` returns an attrs field)

from __future__ import annotations

import os
import re
from importlib.util import find_spec

from attrs import frozen

from graft.config.fields import Seconds, at_least, setting
from graft.errors import InvalidConfig
from graft.executors.context import ExecutorContext
from graft.platform.pem import PemSource, PemText, pem_source


def _check_address(address: str) -> str | None:
    match = re.fullmatch(r"(?:(?:dask|tcp|tls)://)?(?:[\w.-]+|\[[0-9a-fA-F:.]+\]):([0-9]{1,5})", address)
    is_valid = not address or (match is not None and 0 < int(match[1]) < 65536)
    return None if is_valid else "an address such as tcp://HOST:8786 or tls://HOST:8786"


@frozen
class Settings:
    address: str = setting("", "The scheduler. Without it, Graft starts a local cluster.", check=_check_address)
    tls_ca_file: str = setting("", "The CA that signed the scheduler's certificate.")
    tls_cert: str = setting("", "The client certificate.")
    tls_key: str = setting("", "The client's private key, unless it is in `tls_cert`.")
    threads: int = setting(0, "How many jobs the local cluster runs at once; 0 means one per CPU.", check=at_least(0))
    resources: dict[str, int] = setting({}, "The local cluster's counted resources, such as `{ gpu = 1 }`.")
    idle_timeout: Seconds = setting(30.0, "How long the local cluster outlives its last use.", check=at_least(1, "s"))

    @property
    def scheduler_address(self) -> str:
        """The address in Dask's notation. Without a protocol, Dask chooses one from its configuration."""
        address = self.address.removeprefix("dask://")
        return f"tls://{address}" if address and self.tls_cert and "://" not in address else address


def tls_files(settings: Settings, context: ExecutorContext) -> dict[str, str]:
    """Return the arguments for `distributed.Security`, which takes paths and PEM text."""
    sources = _tls_sources(settings, context)
    return {name: source.text if isinstance(source, PemText) else str(source) for name, source in sources.items()}


def _tls_sources(settings: Settings, context: ExecutorContext) -> dict[str, PemSource]:
    def locate(value: str) -> PemSource:
        source = pem_source(value)
        path = context.base / os.path.expanduser(value)
        return source if isinstance(source, PemText) and not os.path.lexists(path) else path

    files = {
        "tls_ca_file": settings.tls_ca_file,
        "tls_client_cert": settings.tls_cert,
        "tls_client_key": settings.tls_key,
    }
    return {name: locate(file) for name, file in files.items() if file}


def check(settings: Settings, context: ExecutorContext) -> None:
    """Raise InvalidConfig if Dask is missing or the settings cannot work."""
    where = f"executor `{context.name}`"
    if find_spec("distributed") is None:
        raise InvalidConfig(f"{where} needs Dask, which is not installed", hint="pip install 'graft-flow[dask]'")
    if settings.address and (settings.threads or settings.resources):
        hint = "remove them, and start the workers with --nthreads and --resources"
        raise InvalidConfig(f"{where}: `threads` and `resources` apply only to a local cluster", hint=hint)
    if files := _tls_sources(settings, context):
        from graft.platform.tls import create_tls_context, load_identity

        if not (settings.tls_ca_file and settings.tls_cert and settings.scheduler_address.startswith("tls://")):
            raise InvalidConfig(
                f"{where}: TLS needs `tls_ca_file`, `tls_cert` and an `address` such as tls://HOST:8786"
            )
        try:
            tls = create_tls_context(ca_file=files["tls_ca_file"])
            certificate = files["tls_client_cert"]
            load_identity(tls, certificate, files.get("tls_client_key", certificate))
        except (OSError, ValueError) as error:
            hint = "expected PEM files, and a key without a passphrase"
            raise InvalidConfig(
                f"{where}: cannot load {', '.join(map(str, files.values()))}: {error}", hint=hint
            ) from None
