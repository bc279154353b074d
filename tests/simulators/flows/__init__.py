"""The checks of Graft itself that its tests add to the flow simulator. See docs/internals/flow-simulation.md."""
