"""Flows whose results and artifacts have previews."""

import struct
import zlib
from pathlib import Path

import numpy as np
import pandas as pd

from graft import flow, task

NOTES = """# Sales by store

Revenue is **up 4%**; see the [dashboard](https://example.org/sales) and [this](javascript:alert(1)).

| Store | Change |
| --- | ---: |
| Oslo | +9% |

- [x] Checked against `ledger`

![logo](https://example.org/logo.png) <script>alert(1)</script>
"""


@task
def sales(rows: int) -> pd.DataFrame:
    numbers = np.arange(rows)
    return pd.DataFrame(
        {
            "store": np.array(["Oslo", "Lisbon", "=HYPERLINK(A1)", "Kraków"])[numbers % 4],
            "cents": numbers * 37 % 9000,
            "discount": np.where(numbers % 3, numbers % 7 / 20, np.nan),
            "sold_at": pd.date_range("2026-01-01", periods=rows, freq="min"),
            "order_id": numbers + 1234567890123456789,
        }
    )


@task
def summarize(frame: pd.DataFrame) -> dict:
    return {"by_store": frame.groupby("store").cents.agg(["sum", "count"]), "weights": np.eye(3), "rows": len(frame)}


def bar_chart() -> bytes:
    x, y = np.meshgrid(np.arange(480), np.arange(160))
    pixels = np.where((x % 60 > 12) & (y > 20 + x // 60 * 37 % 110), 90, 255).astype("u1")
    rows = zlib.compress(b"".join(b"\0" + row.tobytes() for row in pixels))
    chunks = (b"IHDR" + struct.pack(">IIBBBBB", 480, 160, 8, 0, 0, 0, 0), b"IDAT" + rows, b"IEND")
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        struct.pack(">I", len(chunk) - 4) + chunk + struct.pack(">I", zlib.crc32(chunk)) for chunk in chunks
    )


@task(artifacts=["out/*"])
def publish(frame: pd.DataFrame) -> None:
    Path("out").mkdir(exist_ok=True)
    Path("out/chart.png").write_bytes(bar_chart())
    Path("out/notes.md").write_text(NOTES)
    frame.to_csv("out/sales.csv", index=False)
    Path("out/shape.svg").write_text('<svg xmlns="http://www.w3.org/2000/svg" onload="alert(1)"/>')
    Path("out/totals.json").write_text('{"id":1234567890123456789}')


@flow
def report():
    frame = sales(5000)
    publish(frame)
    return {"summary": summarize(frame)}


@flow
async def async_report():
    return await summarize(await sales(5000))
