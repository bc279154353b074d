"""Python equivalent of `flow.toml`. Both compile to the same plan."""

from typing import Annotated

import sheet

from graft import Param, expression, flow, shell, task, template

bind = task(sheet.bind)


@flow(sim={"mock": {"sheet": {"real": False}}})
def labels(orders: Annotated[str, Param("the orders: a JSON list")] = "orders.json"):
    """Print a label for each order, bind them to one sheet, and check the sheet: files go from step to step."""
    printed = shell(
        "label",
        'mkdir -p out && sh label.sh "$ID" "$TO" > "out/$ID.svg"',
        for_each=shell("orders", 'cat "$FILE"', env={"FILE": orders}, output="json"),
        as_="order",
        env={"ID": expression("order.id"), "TO": expression("order.to")},
        output="file",
        output_path=template("out/{}.svg", expression("order.id")),
    )
    bound = bind(printed, name="sheet")
    count = 'grep -c "<svg " | tee out/check.log'
    check = shell("check", count, stdin=bound, output="json", artifacts=["out/check.log"])
    return {"labels": check, "sheet": bound.path}
