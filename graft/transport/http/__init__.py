"""The HTTP/1.1 server behind the probes, the webhooks, the HTTP API and the web UI. Import it only when it is used."""
