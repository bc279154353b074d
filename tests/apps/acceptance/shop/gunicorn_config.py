from contextlib import ExitStack

workers = 2
timeout = 0
graceful_timeout = 600
control_socket_disable = True

stack = ExitStack()


def post_worker_init(worker):
    from shop import ledger
    from shop.flows import app

    stack.callback(ledger.write, "left")
    stack.enter_context(app)
    ledger.write("entered", server="gunicorn", release=app.release)


def worker_exit(server, worker):
    stack.close()
