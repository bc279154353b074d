"""The rules that exclude files from a bundle: built-in defaults, followed by `.graftignore` in `.gitignore` syntax.

The defaults silently skip tool clutter, and skip and report likely secrets. `!NAME` overrides both.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

from graft.errors import UsageError
from graft.files import read_file

if TYPE_CHECKING:
    from pathspec.util import CheckResult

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


class IgnoreRules:
    """The ignore rules of one directory."""

    def __init__(self, root: Path) -> None:
        from pathspec import GitIgnoreSpec

        self._default_count = len(CLUTTER) + len(SECRETS)
        try:
            self._spec = GitIgnoreSpec.from_lines([*CLUTTER, *SECRETS, *_read_lines(root / IGNORE_FILE)])
        except ValueError as error:
            raise UsageError(f"{root / IGNORE_FILE}: {error}", hint="use .gitignore syntax") from None

    def classify(self, name: str) -> Verdict:
        """Classify a relative path. Directory paths must end with a slash."""
        match: CheckResult[str] = self._spec.check_file(name)
        if match.include is None or match.index is None:
            return "send"
        if not match.include:
            return "wanted" if match.index >= self._default_count else "send"
        return "secret" if len(CLUTTER) <= match.index < self._default_count else "ignore"


def _read_lines(file: Path) -> list[str]:
    try:
        return read_file(file).decode().splitlines()
    except FileNotFoundError:
        return []
    except (OSError, ValueError) as error:
        raise UsageError(f"cannot read {file}: {getattr(error, 'strerror', None) or error}") from None


def ignores_itself(directory: Path) -> bool:
    """Return whether the directory's `.gitignore` is just `*`, as in caches, virtualenvs and data directories."""
    try:
        lines = read_file(directory / ".gitignore").decode(errors="replace").splitlines()
    except OSError:
        return False
    return [line for line in lines if line.strip() and not line.startswith("#")] == ["*"]
