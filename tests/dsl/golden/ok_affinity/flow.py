from graft import flow, shell


@flow
def release():
    build = shell("build", "make")
    test = shell("test", "make test", affinity=build)
    shell("verify", "./verify", affinity={"apart_from": [build], "prefer": {"apart_from": [test]}})
    shell("mirror", "./mirror", for_each=[1, 2, 3], affinity={"spread": "zones"})
