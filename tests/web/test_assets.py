"""Static files and page URLs."""

import httpx2
import pytest

from graft.web.assets import Assets


@pytest.fixture(params=["", "/secret"])
def client(request, tmp_path):
    (tmp_path / "static/assets").mkdir(parents=True)
    (tmp_path / "static/index.html").write_text('<base href="/" />')
    (tmp_path / "static/assets/app-1.js").write_text("run()")
    (tmp_path / "outside.txt").write_text("private")
    transport = httpx2.ASGITransport(Assets(tmp_path / "static"), root_path=request.param)
    return httpx2.AsyncClient(transport=transport, base_url=f"http://localhost{request.param}/", trust_env=False)


async def test_page_urls_get_the_index_with_the_prefix_as_its_base(client):
    for path in ("", "runs?search=x", "run/a.js/why", "run/r/step/a%2Fb%5B1%5D", "flows/etl", "sign-in"):
        response = await client.get(path)
        assert (response.status_code, response.text) == (200, f'<base href="{client.base_url.path}" />')


@pytest.mark.parametrize("encoding", ["gzip", "identity"])
async def test_hashed_file_is_cacheable(client, encoding):
    response = await client.get("assets/app-1.js", headers={"Accept-Encoding": encoding})
    assert (response.text, response.headers.get("content-encoding", "identity")) == ("run()", encoding)
    assert response.headers["content-type"].startswith("text/javascript")
    assert "immutable" in response.headers["cache-control"]


async def test_other_paths_and_methods_are_rejected(client):
    for path in ("what", "assets/old.js", "%2e%2e/outside.txt", "assets/%2e%2e/%2e%2e/outside.txt"):
        response = await client.get(path)
        assert (response.status_code, "private" in response.text) == (404, False)
    assert (await client.post("")).status_code == 405


async def test_a_link_without_its_final_slash_is_redirected(tmp_path):
    transport = httpx2.ASGITransport(Assets(tmp_path), root_path="/secret")
    response = await httpx2.AsyncClient(transport=transport, trust_env=False).get("http://localhost/secret")
    assert (response.status_code, response.headers["location"]) == (307, "/secret/")
