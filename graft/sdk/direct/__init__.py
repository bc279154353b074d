"""Starts that the caller's own thread or event loop sends, without a client thread, Trio, grpclib or protobuf.

sending     one call: the version check, its starts, their retries and its timeouts
selection   the choice of the nearest member
routes      the addresses and idle connections of each location
streams     a connection that concurrent callers share, one of whom reads for all
drivers     the ways to wait: blocking, asyncio and Trio

A connection belongs to a thread or a loop only while a call uses it. Nothing runs between calls, so a thread that exits
or a loop that closes leaves nothing behind. We rejected a connection for each thread and loop, which would have to be
closed with them, and a reader task, which Trio cannot have without a nursery.
"""
