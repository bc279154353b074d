"""Python equivalent of `fulfil.toml`."""

from typing import Annotated

import shop

from graft import Param, error_of, exec_, expression, flow, fn, scope, shell, status_of, task

reserve, pack = task(shop.reserve), task(shop.pack)

HAND_OVER = 'mkdir -p out && printf "%s, %s g\\n" "$LABEL" "$GRAMS" > "out/$ID.txt"'


@flow
def fulfil(order: Annotated[dict, Param("id, name, city and lines of sku and count")]):
    """Reserve, pack and ship one order; put it on the list of back orders when something is out of stock."""
    reserved = reserve(order)  # pyright: ignore[reportArgumentType]  # Graft converts the dict to an `Order`.
    env = {"ID": order["id"], "WHY": error_of(reserved).title}
    late = shell("back_order", 'mkdir -p out && echo "$ID: $WHY" >> out/back-orders', env=env, output="none")
    reserved.catch(shop.OutOfStock, to=late)
    with scope("ship", timeout="1m").after(reserved) as ship:
        boxes = pack.map(order["lines"], as_="line", max_parallel=2)
        label = exec_("label", ["printf", "%s\n%s\n", order["name"], order["city"]], output="lines")
        grams = expression("sum([box.grams for box in boxes])", boxes=boxes)
        parcel = {"ID": order["id"], "LABEL": fn.join(label, ", "), "GRAMS": grams}
        shell("hand_over", HAND_OVER, env=parcel, output="none")
    return {
        "id": order["id"],
        "state": expression("'shipped' if ship == 'succeeded' else 'back-ordered'", ship=status_of(ship)),
        "cents": expression("sum([box.cents for box in default(boxes, [])])", boxes=boxes),
    }
