"""Every way of looking at a result before it is there."""

import json
import math
from pathlib import Path
from typing import TypedDict

from graft import Retry, flow, fn, item, scope, shell, task


class Order(TypedDict):
    total: int
    lines: list[str]


@task
def fetch(id: str) -> Order:
    return {"total": 3, "lines": [id]}


@flow
def look_with_if(id: str):
    order = fetch(id)
    if order["total"] > 3:
        shell("make review")


@flow
def look_with_while(id: str):
    while fetch(id).total < 3:
        pass


@flow
def look_with_and(id: str):
    order = fetch(id)
    shell("make review", when=order.total > 3 and order.lines)


@flow
def choose(id: str):
    return {"id": "none" if id == "" else id}


@flow
def loop(id: str):
    for line in fetch(id).lines:
        shell("echo", env={"LINE": line})


@flow
def comprehend(id: str):
    return {"lines": [line for line in fetch(id).lines]}


@flow
def unpack(id: str):
    first, second = fetch(id).lines
    return {"first": first}


@flow
def count(id: str):
    return {"lines": len(fetch(id).lines)}


@flow
def look_inside(id: str):
    shell("make review", when="kettle" in fetch(id).lines)


@flow
def search_in_a_list(id: str):
    shell("make review", when=id in ["a", "b"])


@flow
def convert(id: str):
    return {"total": int(fetch(id).total)}


@flow
def format(id: str):
    shell(f"echo {id}")


@flow
def write_text(id: str):
    return {"text": "order " + str(id)}


@flow
def use_as_a_key(id: str):
    return {id: 3}


@flow
def call_a_method(id: str):
    return {"id": id.upper()}


@flow
def write_json(id: str):
    return {"text": json.dumps(fetch(id))}


@flow
def compute(id: str):
    return {"root": math.gcd(fetch(id).total, 3)}


@flow
def compare_with_none(id: str | None = None, size: int | None = None, lines: list[str] | None = None):
    lines = fn.default(lines, [])
    if id is None or lines is not None:
        shell("make id")
    shell("make", when=size == None, env={"SIZE": 3 if size is not None else 4, "LINES": lines[0]})


@flow
def choose_the_largest(id: str):
    return {"total": max(fetch(id).total, fetch("other").total)}


@flow
def compare_a_field_with_none(id: str):
    order = fetch(id)
    first = order.lines[0]
    shell("make", when=order.total is not None, env={"A": first is None, "B": fetch(id).total is None})


@flow
def ask_for_the_type(ids: list[str]):
    fetch.map(ids if isinstance(ids, list) else [ids])


@flow
def try_a_step(id: str):
    try:
        retry = Retry(int("many"))
    except ValueError:
        retry = Retry(3)
    try:
        fetch(id, retry=retry)
    finally:
        shell("make clean")


@flow
def leave_out_parentheses(id: str, size: int):
    shell("make", when=size > 1 & fetch(id).total > 1)


@flow
def count_up_to(size: int):
    fetch.map(range(size))


@flow
def take_a_field_of_each(orders: list[Order]):
    return {"totals": [order["total"] for order in orders]}


@flow
def unpack_keywords(order: Order):
    fetch(**order)


@flow
def order_as_in_airflow(id: str):
    fetch(id) >> shell("make")


@flow
def join_a_path(id: str):
    fetch(Path("orders") / id)


@flow
def read_a_step_of_a_mapped_scope(ids: list[str]):
    with scope("each", for_each=ids):
        order = fetch(item)
    return order.total


@flow
def catch_a_class_from_a_command():
    shell("make").catch(OSError, to=shell("make clean"))
