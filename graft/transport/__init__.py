"""Peer messages and client calls over gRPC.

Importing the package itself does not load Trio, asyncio, grpclib or protobuf.
"""
