from graft import flow, shell


@flow
def notify():
    shell("send", "./send", queue="mail").undo({"run": "./recall"})
