"""The use cases that the front ends share: loading flows, connecting to a service and operating on runs.

This code acts for the caller: it chooses a local `service` or a `client`, and combines their operations. Unlike
`programs`, it may contact or start a member. Parsing input and rendering output are left to the front ends.
"""
