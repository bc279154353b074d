"""The support for an app's own tests."""
