"""The transport of attempts to and from jobs.

Graft's side is `transport`, and the job's side is `runner`. They exchange the `records` through one of the `stores`.
"""
