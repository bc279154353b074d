"""The service protocol, with its request and response records and their encodings.

This is the contract that both ends of a call share. `service` implements it in a member, and `client` calls it from
another process. The functions that users call, such as `graft.run`, are in `sdk`.
"""
