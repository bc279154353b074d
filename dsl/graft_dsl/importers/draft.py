"""The result of an import."""

from __future__ import annotations

from typing import Any, Final

from attrs import define, field

from graft_dsl.declarations import TODO
from graft_dsl.toml.writer import header, to_toml

Path = tuple[str, ...]
MARK: Final = "DECIDE"


@define
class Draft:
    """An imported flow document, with review notes keyed by table path."""

    document: dict[str, Any]
    notes: list[tuple[Path, str]] = field(factory=list)

    def add_note(self, table: Path, text: str) -> None:
        if (table, text) not in self.notes:
            self.notes.append((table, text))

    def text(self) -> str:
        """Render the flow file, with each note as a comment."""
        lines = to_toml(self.document).rstrip("\n").split("\n")  # strings may contain other line separators
        for table in dict.fromkeys(table for table, _ in self.notes):
            comments = [f"# {MARK}: {_one_line(text)}" for at, text in self.notes if at == table]
            at = lines.index(header(table)) if table and header(table) in lines else 0
            lines[at:at] = comments
        return "\n".join(lines) + "\n"


def todo(message: str) -> dict[str, Any]:
    """Return a node that fails with `message` until the author replaces it."""
    return {"fail": {"type": TODO, "message": message.replace("${", "$${")}}


def _one_line(text: str) -> str:
    """Sanitize `text` for use in a comment."""
    return "".join(char if char.isprintable() else "\N{REPLACEMENT CHARACTER}" for char in " ".join(text.split()))
