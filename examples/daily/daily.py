"""Two daily loads, and a report that waits for both and must be there two hours later."""

import csv
from datetime import date
from pathlib import Path

import graft
from graft import expression, task

app = graft.App("daily")

AT_SIX = {"cron": "0 6 * * *", "params": {"day": expression("schedule.date")}, "catch_up": "all"}
BOTH_INPUTS = {
    "flow": ["orders", "clicks"],
    "match": ["day"],
    "params": {
        "day": expression("trigger.params.day"),
        "ordered": expression("trigger.runs.orders.outputs.result"),
        "clicked": expression("trigger.runs.clicks.outputs.result"),
    },
}


@task
def count_rows(table: str, day: date) -> int:
    with Path("data", f"{table}.csv").open() as file:
        return sum(row["day"] == str(day) for row in csv.DictReader(file))


@task
def publish(day: date, text: str) -> None:
    Path("out").mkdir(exist_ok=True)
    Path("out", f"{day}.txt").write_text(text)


@task
def alert(message: str) -> None:
    Path("out").mkdir(exist_ok=True)
    with Path("out", "alerts.txt").open("a") as file:
        print(message, file=file)


LATE = {"after": "2h", "python": alert, "with": {"message": expression("run.late.message")}}


@app.flow(schedules=[AT_SIX], on={"late": LATE})
async def orders(day: date) -> int:
    return await count_rows("orders", day)


@app.flow(schedules=[AT_SIX], sim={"params": {"day": "2026-03-01"}})
async def clicks(day: date) -> int:
    """Wait for the day's export, which another team delivers."""
    count = 0
    with graft.fail_after("20h"):
        while not (count := await count_rows("clicks", day)):
            await graft.sleep("30m")
    return count


@app.flow(triggers=[BOTH_INPUTS], on={"late": LATE})
async def report(day: date, ordered: int, clicked: int) -> None:
    await publish(day, f"orders: {ordered}, clicks: {clicked}\n")
