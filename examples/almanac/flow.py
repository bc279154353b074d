"""Python equivalent of `flow.toml`. Both compile to the same plan."""

from typing import Annotated

from graft import Param, expression, flow, fn, shell

MONTHS = "tail -n +2 ../weather/data/seattle-weather.csv | cut -d / -f 1,2 | uniq"
WARMEST = r"""sleep "$PAUSE"
awk -F , -v month="$MONTH/" '
    index($1, month) == 1 && (day == "" || $3 > top) { day = $1; top = $3 + 0 }
    END { printf "{\"day\": \"%s\", \"celsius\": %s}\n", day, top }
' ../weather/data/seattle-weather.csv
"""


@flow(timeout="10m", sim={"params": {"pause": 0.0}})
def almanac(pause: Annotated[float, Param("seconds that the archive takes for a month", min=0.0, max=60.0)] = 1.0):
    """The warmest day of each of 48 months in Seattle, from an archive that takes its time."""
    months = shell("months", MONTHS, output="lines")
    warmest = shell(
        "warmest",
        WARMEST,
        for_each=months,
        as_="month",
        max_parallel=8,
        env={"MONTH": expression("month"), "PAUSE": pause},
        output="json",
        returns={"day": str, "celsius": float},
    )
    hottest = expression("sorted([[each.celsius, each.day] for each in warmest])[-1]", warmest=warmest)
    return {"months": fn.len(warmest), "hottest": hottest}
