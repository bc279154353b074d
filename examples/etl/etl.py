# /// script
# dependencies = ["duckdb", "pandas", "pyarrow"]
# ///
from pathlib import Path

import duckdb
import pandas as pd

from graft import Context, KeptFile, flow, fn, task

HERE = Path(__file__).parent


@task
def extract(shop: str) -> pd.DataFrame:
    orders = pd.read_csv(HERE / f"{shop}.csv", dtype={"cents": "Int64"})
    return orders.assign(shop=shop, ordered=pd.to_datetime(orders["ordered"], utc=True))


@task
def clean(parts: list[pd.DataFrame]) -> pd.DataFrame:
    orders = pd.concat(parts).drop_duplicates(["shop", "id"]).dropna(subset="cents")
    return orders.assign(month=orders["ordered"].dt.strftime("%Y-%m")).astype({"shop": "category"})


@task
def aggregate(orders: pd.DataFrame) -> pd.DataFrame:
    with duckdb.connect() as db:
        db.register("orders", orders)
        return db.sql("SELECT month, shop, sum(cents)::BIGINT AS cents FROM orders GROUP BY ALL ORDER BY ALL").df()


@task
def load(ctx: Context, revenue: pd.DataFrame) -> KeptFile:
    path = ctx.scratch / "revenue.parquet"
    revenue.to_parquet(path)
    return ctx.keep(path)


@task
def best_month(revenue: pd.DataFrame) -> dict:
    totals = pd.Series(revenue.groupby("month")["cents"].sum())
    return {"month": totals.idxmax(), "cents": totals.max()}


@flow
def etl():
    """Compute the monthly revenue of two shops."""
    orders = clean(extract.map(["berlin", "tokyo"]))
    revenue = aggregate(orders)
    load(revenue)
    return {"orders": fn.len(orders), "best": best_month(revenue), "revenue": revenue}
