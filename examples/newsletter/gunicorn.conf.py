"""Make each of Gunicorn's processes a worker of the app too."""

from contextlib import ExitStack

wsgi_app = "mysite.wsgi"
workers = 2

stack = ExitStack()


def post_worker_init(worker):
    from news.flows import app  # Django is set up by now

    stack.enter_context(app)


def worker_exit(server, worker):
    stack.close()
