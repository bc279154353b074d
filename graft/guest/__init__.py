"""Apps, whose own processes run their flows and tasks."""
