"""The local implementation of the service protocol, and its gRPC adapter.

`api` declares the operations, `client` requests them, and this package carries them out. Validation belongs here,
where it applies to every front end. Work on the side of the caller, such as loading a flow, belongs in `use_cases`.
"""
