"""The pages in `site/` as an ASGI app, which answers the requests of `graft sim --real`."""

from pathlib import Path

from fastapi import FastAPI
from fastapi.staticfiles import StaticFiles

site = FastAPI()
site.mount("/", StaticFiles(directory=Path(__file__).with_name("site"), html=True))
