"""Interactive debugging of Python steps."""
