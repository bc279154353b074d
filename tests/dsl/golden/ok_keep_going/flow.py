from graft import flow, scope, shell


@flow(fail_fast=False)
def checks():
    shell("test", "./test", for_each=[1, 2], fail_fast=True)
    with scope("lint", fail_fast=False):
        shell("style", "./style")
