"""Configuration sources, each read into plain values tagged with their origin.

    source   syntax                                origin
    file     TOML, YAML or JSON, by suffix         graft.toml:12
    url      the same, over HTTP or HTTPS          https://…/graft.yaml:3
    env      GRAFT_TRANSPORT__LISTEN_PORT=7401     GRAFT_TRANSPORT__LISTEN_PORT
    flag     command-line values, by key           --listen-port

In any source, a string `env:NAME` or `file:PATH` is replaced by the value it refers to, which is treated as secret. A
relative PATH is resolved against the configuration file's directory. PEM text is secret too.

An environment variable is a setting only if it contains a double underscore or names a top-level key. Others are
ignored, because Kubernetes sets variables such as `GRAFT_SERVICE_HOST` for a Service named `graft`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from attrs import evolve, frozen

from graft.config.problems import ConfigProblem
from graft.config.syntax import FORMATS, MAX_BYTES, SUFFIXES, ConfigSyntaxError, parse
from graft.errors import Unreachable
from graft.platform import files
from graft.platform.pem import KEY_LABEL, is_pem_text

PREFIX = "GRAFT_"
DATA = "GRAFT_DATA"  # shorthand for GRAFT_STORAGE__DIRECTORY
URL_TIMEOUT_SECONDS = 10.0
TLS_SUFFIXES = ("ca_file", "cert_file", "crl_file", "key_file", "tls_cert", "tls_key")
UNRESOLVED_SECRET = "there is no such variable or file; give PEM text without `env:` or `file:`"
MEDIA_TYPES = {"application/json": "json", "application/yaml": "yaml", "application/toml": "toml", "text/yaml": "yaml"}

Keys = tuple[str, ...]


@frozen
class Origin:
    """The origin of a value. `kind` is default, file, url, env or flag, and `where` is a location like
    `graft.toml:12`.
    """

    kind: str
    where: str = ""
    secret: bool = False
    secret_file: str = ""  # the target of a `file:` reference

    def __str__(self) -> str:
        return self.where or self.kind


@frozen
class Flag:
    """A command-line value and the option as it was typed, such as `--name` or `--set engine.lease`."""

    value: Any
    typed: str


@frozen
class SourceValue:
    """One leaf of a source: a value that is not a table, or an empty table."""

    keys: Keys
    value: Any
    origin: Origin


@frozen
class SourceContents:
    """The values and errors read from one source."""

    entries: tuple[SourceValue, ...] = ()
    problems: tuple[ConfigProblem, ...] = ()


def read_file(name: str, environ: Mapping[str, str] | None, *, under: Keys = ()) -> SourceContents:
    """Read the values below `under` from a file or URL, resolving references unless `environ` is None."""
    kind = "url" if is_url(name) else "file"
    display_name = _without_password(name) if kind == "url" else name
    try:
        text, format_ = _fetch(name) if kind == "url" else _load(Path(name))
        parsed = parse(text, format_)
    except ConfigSyntaxError as error:
        return SourceContents(
            problems=(ConfigProblem(f"{display_name}:{error.line}" if error.line else display_name, "", error.message),)
        )
    base = Path(name).parent if kind == "file" else Path()

    def origin(keys: Keys) -> Origin:
        line = next((parsed.lines[keys[:n]] for n in range(len(keys), 0, -1) if keys[:n] in parsed.lines), 0)
        return Origin(kind, f"{display_name}:{line}" if line else display_name)

    values = [(keys, value) for keys, value in _flatten(parsed.tree) if keys[: len(under)] == under[: len(keys)]]
    entries = [SourceValue(keys, value, origin(keys)) for keys, value in values]
    return (
        SourceContents(tuple(map(_hide_pem_text, entries)))
        if environ is None
        else _resolve_references(entries, base, environ)
    )


def read_environment(environ: Mapping[str, str], top: tuple[str, ...]) -> SourceContents:
    """Read settings from environment variables. `top` lists the top-level keys that are not sections."""
    entries = []
    if environ.get(DATA):
        entries.append(SourceValue(("storage", "directory"), environ[DATA], Origin("env", DATA)))
    for name in sorted(environ):
        if (keys := _keys(name, top)) is not None:
            entries.append(SourceValue(keys, environ[name], Origin("env", name)))
    return _resolve_references(entries, Path(), environ)


def _keys(name: str, top: tuple[str, ...]) -> Keys | None:
    """Return the path of the setting that a variable sets, if any."""
    keys = tuple(part.lower() for part in name.removeprefix(PREFIX).split("__"))
    return keys if name.startswith(PREFIX) and all(keys) and (len(keys) > 1 or keys[0] in top) else None


def without_settings(environ: Mapping[str, str], top: tuple[str, ...]) -> dict[str, str]:
    """Remove the settings from `environ`, so that a file can be validated in isolation."""
    return {name: value for name, value in environ.items() if name != DATA and _keys(name, top) is None}


def read_flags(flags: Mapping[str, Any], environ: Mapping[str, str]) -> SourceContents:
    """Read values by dotted key, skipping None.

    The origin of a plain value is derived from its key: `transport.listen_port` becomes `--listen-port`.
    """
    entries = []
    for key, value in flags.items():
        typed = "--" + key.rpartition(".")[2].replace("_", "-")
        flag = value if isinstance(value, Flag) else Flag(value, typed)
        if flag.value is not None:
            entries.append(SourceValue(tuple(key.split(".")), flag.value, Origin("flag", flag.typed)))
    return _resolve_references(entries, Path(), environ)


def is_url(name: str) -> bool:
    return name.lower().startswith(("http://", "https://"))


def _flatten(tree: Any, keys: Keys = ()) -> Iterator[tuple[Keys, Any]]:
    if isinstance(tree, dict) and (tree or not keys):
        for name, value in tree.items():
            yield from _flatten(value, (*keys, name))
    else:
        yield keys, tree


def _resolve_references(entries: list[SourceValue], base: Path, environ: Mapping[str, str]) -> SourceContents:
    """Replace `env:` and `file:` references with their values."""
    resolved, problems = [], []
    for entry in map(_hide_pem_text, entries):
        if isinstance(entry.value, str) and entry.value.startswith(("env:", "file:")):
            try:
                value = _dereference(entry.value, base, environ)
            except LookupError as error:
                message = UNRESOLVED_SECRET if entry.origin.secret else str(error.args[0])
                problems.append(ConfigProblem(str(entry.origin), ".".join(entry.keys), message))
                continue
            file = str(base / entry.value.removeprefix("file:")) if entry.value.startswith("file:") else ""
            entry = evolve(entry, value=value, origin=evolve(entry.origin, secret=True, secret_file=file))
        resolved.append(entry)
    return SourceContents(tuple(resolved), tuple(problems))


def _hide_pem_text(entry: SourceValue) -> SourceValue:
    """Mark the text in a TLS setting as secret, and a private key in any setting."""
    value = entry.value
    is_text = isinstance(value, str) and ".".join(entry.keys).endswith(TLS_SUFFIXES) and is_pem_text(value)
    return evolve(entry, origin=evolve(entry.origin, secret=True)) if is_text or KEY_LABEL in str(value) else entry


def _dereference(reference: str, base: Path, environ: Mapping[str, str]) -> str:
    """Return the value of a reference, or raise LookupError."""
    scheme, _, rest = reference.partition(":")
    if scheme == "env":
        value = environ.get(rest)
        if value is None:
            raise LookupError(f"the environment variable {rest} is not set")
        return value
    try:
        return _read_text(base / rest).rstrip("\r\n")
    except ConfigSyntaxError as error:
        raise LookupError(f"{base / rest}: {error.message}") from None


def _load(path: Path) -> tuple[str, str]:
    format_ = SUFFIXES.get(path.suffix.lower())
    if format_ is None:
        raise ConfigSyntaxError(f"the file name must end with {', '.join(SUFFIXES)}")
    return _read_text(path), format_


def _read_text(path: Path) -> str:
    try:
        data = files.read_file(path, MAX_BYTES)
    except (OSError, ValueError) as error:
        raise ConfigSyntaxError(f"cannot be read: {getattr(error, 'strerror', None) or error}") from None
    return _decode(data)


def _decode(data: bytes) -> str:
    if len(data) > MAX_BYTES:
        raise ConfigSyntaxError(f"too large: more than {MAX_BYTES} bytes")
    try:
        return data.decode("utf-8").replace("\r\n", "\n")
    except UnicodeDecodeError as error:
        raise ConfigSyntaxError(f"not UTF-8: byte {error.start}", data.count(b"\n", 0, error.start) + 1) from None


def _fetch(url: str) -> tuple[str, str]:
    """Download `url` and return its text and format. Each phase may block for URL_TIMEOUT_SECONDS.

    Transient failures raise Unreachable rather than a configuration error, so that a service manager retries.
    """
    import httpx2

    from graft.platform.tls import accept_private_cas

    data, display_name = bytearray(), _without_password(url)
    try:
        suffix = Path(urlsplit(url).path).suffix.lower()
    except ValueError as error:
        raise ConfigSyntaxError(f"cannot be fetched: {error}") from None
    try:
        verify = accept_private_cas(httpx2.create_ssl_context())
        with (
            httpx2.Client(verify=verify, timeout=URL_TIMEOUT_SECONDS, follow_redirects=True, max_redirects=5) as client,
            client.stream("GET", url) as response,
        ):
            if response.is_server_error:
                raise Unreachable(f"{display_name}: the server returned {response.status_code}", address=display_name)
            if response.status_code != 200:
                raise ConfigSyntaxError(f"the server returned {response.status_code} {response.reason_phrase}")
            for chunk in response.iter_bytes():
                data += chunk
                if len(data) > MAX_BYTES:
                    break
            media = response.headers.get("content-type", "").partition(";")[0].strip().lower()
    except (httpx2.NetworkError, httpx2.TimeoutException) as error:
        raise Unreachable(
            f"{display_name}: cannot be fetched: {error or type(error).__name__}", address=display_name
        ) from None
    except (httpx2.HTTPError, httpx2.InvalidURL, UnicodeError) as error:
        raise ConfigSyntaxError(f"cannot be fetched: {error or type(error).__name__}") from None
    format_ = SUFFIXES.get(suffix) or MEDIA_TYPES.get(media)
    if format_ is None:
        raise ConfigSyntaxError(
            f"cannot detect the format from the suffix or content type ({media or 'none'}); expected "
            f"{', '.join(FORMATS)}"
        )
    return _decode(bytes(data)), format_


def _without_password(url: str) -> str:
    try:
        parts = urlsplit(url)
    except ValueError:
        return "the URL"
    host = parts.netloc.rpartition("@")[2]
    return parts._replace(netloc=host, query="").geturl()
