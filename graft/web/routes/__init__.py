"""The routes of the HTTP API. Every module exports `ROUTES`, which `graft.web.routing.all_routes` collects."""
