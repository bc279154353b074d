from graft import flow, shell


@flow(targets=["build"])
def make():
    shell("build", "touch app")
    shell("clean", "rm app")
