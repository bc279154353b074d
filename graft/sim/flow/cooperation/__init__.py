"""The simulation of runs that start, message and wait for each other.

The *main* runs are those of the flow under test. The *other* runs were started by a flow, or supplied by the user. All
of them run on the real engine, so this package only observes them, and decides what the outside world does. Until a
flow has made a call to another run, it changes nothing, so the seeds of other flows keep their results.
"""
