"""Importing, inspecting and calling the Python functions and classes that flows refer to."""
