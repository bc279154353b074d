"""Configuration diagnostics."""

from __future__ import annotations

from collections.abc import Sequence

from attrs import frozen

from graft.errors import InvalidConfig


@frozen
class ConfigProblem:
    """One error in a configuration.

    Attributes:
        where: The origin, if any: `graft.toml:12`, `GRAFT_TRANSPORT__LISTEN_PORT` or `--listen-port`.
        key: The dotted key, or empty if the error concerns the whole source.
    """

    where: str
    key: str
    message: str
    suggestion: str | None = None

    def __str__(self) -> str:
        head = ": ".join(part for part in (self.where, self.key and f"`{self.key}`") if part)
        tail = f" ({self.suggestion})" if self.suggestion else ""
        return f"{head}: {self.message}{tail}" if head else f"{self.message}{tail}"


def config_error(problems: Sequence[ConfigProblem]) -> InvalidConfig:
    """Combine one or more problems into an exception, dropping duplicates."""
    unique = tuple(dict.fromkeys(problems))
    if len(unique) == 1:
        return InvalidConfig(str(unique[0]), unique)
    lines = "".join(f"\n  {problem}" for problem in unique)
    return InvalidConfig(f"the configuration has {len(unique)} problems:{lines}", unique)
