"""The code that every starter of a run shares: the command line, the library and async flows.

It finds and traces a flow, converts its params, and restores its result or its failure. Nothing here contacts a member.
"""
