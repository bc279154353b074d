"""Worker hosts: child processes that isolate steps from the member.

`pool` supervises them, and `groups` decides which attempts share one.
`process` is the member's side of the connection, `loop` is the host's side, and `wire` is the protocol.
"""
