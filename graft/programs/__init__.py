"""The code that every starter of a run shares: the command line, the library and async flows.

It finds and traces a flow, converts its params, and restores its result or its failure. Nothing here contacts a member.

Code that needs a service belongs in `use_cases`, which ranks too high among the layers for async flows to import it.
"""
