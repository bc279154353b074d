"""Simulation of the workflow engine alone, with commands in any order that a cluster could produce.

There is no Raft and no disk. `trial` draws a plan and faults from a seed, and `runner` executes them. See
docs/internals/engine-simulation.md.
"""
