"""The ratchet's Python workloads. A copy of this file is the user's module `program`."""

import os

import graft


@graft.task
async def increment(number: int) -> int:
    return number + 1


@graft.task
def increment_in_thread(number: int) -> int:
    return number + 1


@graft.flow
def fan_out():
    return increment.map([0] * 200)


@graft.task
async def send(row: dict, subject: str) -> int:
    return row["id"]


@graft.flow
def mail(rows: list[dict], subject: str = "News"):
    return send.map(rows, subject=subject)


@graft.flow
def five_steps(number: int):
    for _ in range(4):
        number = increment(number)
    return increment_in_thread(number)


@graft.flow
async def awaits(number: int):
    for _ in range(50):
        number = await increment(number)
    return number


def run_fan_out() -> None:
    assert graft.run(fan_out) == [1] * 200


def run_mail() -> None:
    assert graft.run(mail, {"rows": [{"id": number, "name": "A reader"} for number in range(200)]}) == [*range(200)]


def run_awaits() -> None:
    assert graft.run(awaits, {"number": 0}) == 50


def run_chains() -> None:
    for _ in range(15):
        assert graft.run(five_steps, {"number": 0}) == 5


def job(number: int) -> None:
    pass


def enqueue() -> None:
    task = graft.App("ratchet", server=os.environ["SERVER"]).task(job)
    for number in range(100):
        task.enqueue(number)
