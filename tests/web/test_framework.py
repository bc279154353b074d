"""Routing, decoding and error responses."""


async def test_the_openapi_document_is_served(api):
    assert "/api/v1/openapi.json" in (await api.read("/openapi.json"))["paths"]
