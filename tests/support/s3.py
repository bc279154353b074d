"""An in-process S3 service (moto) on loopback."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from threading import Thread
from urllib.request import Request, urlopen

import pytest

SECRET = "hidden-key"


@contextmanager
def s3_bucket(name: str = "graft") -> Iterator[str]:
    """Yield the URL of a new bucket, with the endpoint and credentials set in the environment."""
    from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app  # takes seconds to load
    from werkzeug.serving import WSGIRequestHandler, make_server

    class Quiet(WSGIRequestHandler):
        def log(self, *_: object) -> None:
            pass

    app = DomainDispatcherApplication(create_backend_app)
    server = make_server("127.0.0.1", 0, app, threaded=True, request_handler=Quiet)
    thread = Thread(target=server.serve_forever, args=(0.02,))
    thread.start()
    address = f"http://127.0.0.1:{server.server_port}"
    try:
        with pytest.MonkeyPatch.context() as patch:
            with urlopen(Request(f"{address}/{name}", method="PUT")):
                pass
            patch.setenv("AWS_ENDPOINT_URL", address)
            patch.setenv("AWS_ALLOW_HTTP", "true")
            patch.setenv("AWS_REGION", "us-east-1")
            patch.setenv("AWS_ACCESS_KEY_ID", "AKIDTEST")
            patch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
            yield f"s3://{name}/files"
    finally:
        server.shutdown()
        thread.join()
        server.server_close()
