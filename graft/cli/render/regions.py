"""The region table of `graft status`."""

from __future__ import annotations

from typing import Final

from graft.api.regions import RegionReport
from graft.cli.render.table import print_table
from graft.cli.render.terminal import out
from graft.safe_text import plain_text

COLUMNS: Final = ("REGION", "MEMBERS", "QUORUM IF LOST", "BLOBS IF LOST")
STYLES: Final = {"survives": "green", "survive": "green", "lost": "red", "at_risk": "red"}


def print_regions(report: RegionReport) -> None:
    rows = [
        [
            (plain_text(loss.region) + (", preferred" if loss.region == report.leader_region else ""), ""),
            (plain_text(", ".join(loss.members)), "dim"),
            *(
                (plain_text(verdict.replace("_", " ")), STYLES.get(verdict, "yellow"))
                for verdict in (loss.quorum, loss.blobs)
            ),
        ]
        for loss in report.losses
    ]
    print_table(COLUMNS, rows, shrink_column=1)
    for loss in report.losses:
        if loss.notes:
            out(plain_text(f"without {loss.region}: {'; '.join(loss.notes)}"))
