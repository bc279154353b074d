"""Python equivalent of `flow.toml`. Both compile to the same plan."""

from typing import Annotated

from graft import Param, Retry, exec_, expression, finally_, flow, fn, scope, shell

ALARM = {
    "run": 'mkdir -p out && echo "$RUN: $WHY" >> out/alarms',
    "env": {"RUN": expression("run.id"), "WHY": expression("run.error.title")},
    "output": "none",
    "retry": {},
}


@flow(timeout="10m", on={"failure": ALARM}, sim={"params": {"outage": 0}})
def release(
    depot: Annotated[str, Param("directory that plays the package index")] = "out/depot",
    outage: Annotated[int, Param("how many uploads the depot refuses before it takes one", min=0)] = 2,
    broken: Annotated[bool, Param("build a package that does not start")] = False,
):
    """Check a package, build it, upload it to a depot that is sometimes down, and take it back if it does not start."""
    version = shell("version", "cat package/VERSION", output="lines")
    with scope("check", timeout="2m") as check:
        shell("compile", "python3 -m compileall -q package", output="none")
        shell("unit", "python3 -m unittest --quiet tests.test_greeter", cwd="package", output="none")
    env, result_type = {"VERSION": version[0], "BROKEN": broken}, {"file": str, "sha256": str}
    build = shell("build", "sh build.sh", env=env, output="json", returns=result_type).after(check)
    with scope("publish", timeout="1m").after(build) as publish:
        retry = Retry(4, initial="100ms", on=["exit.75"])
        command = ["sh", "upload.sh", build.file, depot]
        upload = exec_("upload", command, env={"OUTAGE": outage}, output="lines", retry=retry)
        exec_("smoke_test", ["python3", upload[0], "Ada"], output="text")
    entry = {"VERSION": version[0], "SHA256": build.sha256, "DEPOT": depot}
    shell("announce", 'echo "$VERSION $SHA256" >> "$DEPOT/RELEASES"', env=entry, output="none").after(publish)
    remove = 'rm -f "$DEPOT/greeter-$VERSION.pyz"'
    rollback = shell("rollback", remove, env={"DEPOT": depot, "VERSION": version[0]}, output="none", ends="failed")
    publish.catch(to=rollback)
    with finally_():
        line = 'rm -rf out/build && echo "$VERSION $STATUS" >> out/history'
        label = fn.join(fn.default(version, ["unknown"]), "")
        shell("clean_up", line, env={"VERSION": label, "STATUS": expression("run.status")}, output="none")
    return {"version": version[0], "sha256": build.sha256}
