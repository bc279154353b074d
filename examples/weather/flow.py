"""Python equivalent of `flow.toml`. Both compile to the same plan."""

from typing import Annotated

import weather as steps

from graft import Param, Retry, exec_, expression, flow, fn, http, task, template, value

free_port, report = task(steps.free_port), task(steps.report)
by_month, summarise = task(cache="1d")(steps.by_month), task(cache="1d")(steps.summarise)

SERVER = ["python3", "-m", "http.server", "--bind", "127.0.0.1", "--directory", "data"]

# A simulated task can neither listen on a port nor write to an absolute path.
MOCKS = {
    "port": {"real": False},
    "server": {"real": False},
    "fetch": {"returns": "date,precipitation,temp_max,temp_min\n2012/01/31,1.8,9.4,6.1\n2012/02/01,13.5,8.9,3.3\n"},
    "report": {"real": False},
}


@flow(timeout="5m", sim={"mock": MOCKS})
def weather(file: Annotated[str, Param("which file to fetch from the server")] = "seattle-weather.csv"):
    """Fetch four years of Seattle's weather, check it, sum it up month by month, and draw it."""
    port = free_port(name="port")
    server = exec_("server", [*SERVER, fn.str(port)], output="none")
    retry = Retry(20, initial="100ms", max="1s", on=["http.connect"])
    data = http("fetch", template("http://127.0.0.1:{}/{}", port, file), output="text", timeout="10s", retry=retry)
    value("served", True, join="any_succeeded").after(server, data)  # cancels the server once the fetch succeeds
    months = by_month(data, name="months")
    summaries = summarise.map(months, as_="month", max_parallel=4, name="summaries")
    page = report(summaries)
    return {
        "days": expression("sum([summary.days for summary in summaries])", summaries=summaries),
        "wettest": expression("sorted([[each.rain, each.name] for each in summaries])[-1][1]", summaries=summaries),
        "report": page,
    }
