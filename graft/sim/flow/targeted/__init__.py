"""Faults that aim at one step or wait of a run: its cancellation, and an error that follows the step's effect.

Each has a descriptive name, such as `reserve:late_error`. A sweep tries them in additional runs, so that a seed has the
same faults as it had before they existed, and saved seeds and `rerun:` commands keep their meaning.
"""
