"""Crawl a site recursively, visiting each page once, and list its pages and broken links."""

import re
from urllib.error import HTTPError
from urllib.parse import urljoin
from urllib.request import urlopen

import graft
from graft import Retry, flow, task


@task(timeout="1m", retry=Retry(3), uses={"connections": 1})
def fetch_links(url: str) -> list[str] | None:
    """Return the links on a page, or None if it does not exist."""
    try:
        with urlopen(url) as response:
            return [urljoin(url, link) for link in re.findall(r'href="([^"#]+)', response.read().decode())]
    except HTTPError as error:
        if error.code == 404:
            return None
        raise


@flow(resources={"connections": 4}, sim={"http": {"http://127.0.0.1:8018": {"app": "simulation:site"}}})
async def sitemap(root: str = "http://127.0.0.1:8018/") -> dict[str, list[str]]:
    seen, broken = {root}, set()

    async def visit(url: str) -> None:
        links = await fetch_links(url)
        if links is None:
            broken.add(url)
        for link in links or []:
            if link.startswith(root) and link not in seen:
                seen.add(link)
                nursery.start_soon(visit, link)

    async with graft.open_nursery() as nursery:
        nursery.start_soon(visit, root)
    return {"pages": sorted(seen - broken), "broken": sorted(broken)}
