"""The rules that exclude files from a bundle: built-in defaults, followed by `.graftignore` in `.gitignore` syntax.

The defaults silently skip tool clutter, and skip and report likely secrets. `!NAME` overrides both.

As in git, the last pattern that matches a path itself decides, and callers do not enter an excluded directory. In
pathspec a pattern also matches everything below a directory, with priorities that differ from git's and between its
versions. So a marker is appended to patterns and paths as their last component, which leaves only exact matches.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final, Literal, NamedTuple

from graft.errors import UsageError
from graft.files import read_file

IGNORE_FILE: Final = ".graftignore"

CLUTTER: Final = (
    *(".git/", ".hg/", ".svn/", ".jj/", ".gitignore", ".gitattributes", IGNORE_FILE),
    *(".graft/", ".graft-dev/"),
    *("__pycache__/", "*.pyc", ".venv/", "venv/", ".tox/", ".nox/", ".mypy_cache/", ".pytest_cache/", ".ruff_cache/"),
    *("node_modules/", ".terraform/", ".idea/", ".vscode/", ".DS_Store", "*.swp", "*~"),
)
SECRETS: Final = (
    *(".env", ".env.*", "!.env.example", "!.env.sample", "!.env.template", ".envrc"),
    *("*.key", "*.pem", "*.p12", "*.pfx", "*.jks", "*.keystore", "*.kdbx", "*.gpg", "*.ppk"),
    *("id_rsa", "id_dsa", "id_ecdsa", "id_ed25519", "id_*_sk"),
    *(".ssh/", ".gnupg/", ".aws/", ".azure/", ".gcloud/", ".kube/", ".docker/"),
    *(".netrc", ".pgpass", ".my.cnf", ".npmrc", ".pypirc", ".htpasswd", ".git-credentials", ".vault-token"),
    *("credentials.json", "service-account*.json", "client_secret*.json", "*.tfstate", "*.tfstate.*", "*.tfvars"),
)

Verdict = Literal["send", "ignore", "secret", "wanted"]
"""`wanted` means that `.graftignore` includes the file explicitly."""


_FILE, _DIRECTORY = "\0f", "\0d"  # the markers
_CHARACTER_CLASSES: Final = {  # which pathspec lacks
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "digit": "0-9",
    "lower": "a-z",
    "upper": "A-Z",
    "blank": " \t",
    "space": " \t\n\r",
    "xdigit": "0-9A-Fa-f",
}


class _Rule(NamedTuple):
    regex: re.Pattern[str]
    verdict: Verdict
    name: str  # the pattern's last component


class IgnoreRules:
    """The ignore rules of a directory tree. Those of a subdirectory take precedence."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._defaults = [*_parse(CLUTTER, "ignore", "send"), *_parse(SECRETS, "secret", "send")]
        self._by_directory: dict[str, list[_Rule]] = {}

    def classify(self, name: str) -> Verdict:
        """Classify a relative path whose parents are included. Directory paths end with a slash. Raises UsageError."""
        parts = [*name.rstrip("/").split("/"), _DIRECTORY if name.endswith("/") else _FILE]
        matches = [
            rule
            for depth in range(len(parts) - 1)
            for rule in _matching(self._rules_in("/".join(parts[:depth])), parts[depth:])
        ]
        # In an allow list, `!sql/*` undoes the user's own `*`, and is not meant to send `sql/.env`.
        if matches and matches[-1].verdict == "wanted" and any(rule.verdict == "ignore" for rule in matches):
            matches = [rule for rule in matches if rule.verdict == "wanted" and rule.name.strip("*")]
        if parts[-2] == ".git":
            matches = [rule for rule in matches if rule.name == ".git"]
        matches = matches or _matching(self._defaults, parts)
        return matches[-1].verdict if matches else "send"

    def _rules_in(self, directory: str) -> list[_Rule]:
        if directory not in self._by_directory:
            file = self._root / directory / IGNORE_FILE
            try:
                self._by_directory[directory] = _parse(_read_lines(file), "ignore", "wanted")
            except ValueError as error:
                raise UsageError(f"{file}:{error}", hint="use .gitignore syntax") from None
        return self._by_directory[directory]


def _matching(rules: Iterable[_Rule], parts: list[str]) -> list[_Rule]:
    path = "/".join(parts)
    return [rule for rule in rules if rule.regex.match(path)]


def _parse(lines: Iterable[str], verdict: Verdict, negated_verdict: Verdict) -> list[_Rule]:
    """Compile patterns. Raises ValueError."""
    rules = []
    for number, line in enumerate(lines, 1):
        pattern = re.sub(r"(\\.)| +$", r"\1", line.removeprefix("!"))  # trailing spaces count only if escaped
        if pattern.strip("/") and "//" not in pattern and not line.startswith("#"):
            try:
                regex = _compile(pattern)
            except (ValueError, KeyError, re.error):
                raise ValueError(f"{number}: the pattern `{line}` is not supported") from None
            name = pattern.rstrip("/").rpartition("/")[2]
            rules += [_Rule(regex, negated_verdict if line.startswith("!") else verdict, name)] if regex else []
    return rules


def _compile(pattern: str) -> re.Pattern[str] | None:
    """Translate a pattern to match paths with a marker. Return None if it can match nothing."""
    from pathspec import GitIgnoreSpec

    path = re.sub(r"\[:(\w+):\]", lambda match: _CHARACTER_CLASSES[match[1]], pattern.removesuffix("/"))
    path = re.sub(r"\*{3,}", "**", path if "/" in path else f"**/{path}").removeprefix("/")
    if f"/{path}".endswith("/**"):  # the contents, without the directory itself
        path += "/*"
    marker = _DIRECTORY if pattern.endswith("/") else "\0?"
    regexes = [compiled.regex for compiled in GitIgnoreSpec.from_lines([f"/{path}/{marker}"]).patterns]
    return regexes[0] if regexes else None


def _read_lines(file: Path) -> list[str]:
    try:
        text = read_file(file).decode("utf-8-sig")
    except (FileNotFoundError, NotADirectoryError):
        return []
    except OSError as error:
        raise UsageError(f"cannot read {file}: {error.strerror or error}") from None
    except UnicodeDecodeError:
        text = "\0"
    if "\0" in text:  # such as UTF-16
        raise UsageError(f"cannot read {file}: it is not UTF-8 text", hint="save it as UTF-8")
    return re.split(r"\r\n?|\n", text)


def ignores_itself(directory: Path) -> bool:
    """Return whether the directory's `.gitignore` is just `*`, as in caches, virtualenvs and data directories."""
    try:
        lines = read_file(directory / ".gitignore").decode(errors="replace").splitlines()
    except OSError:
        return False
    return [line for line in lines if line.strip() and not line.startswith("#")] == ["*"]
