"""The service of the acceptance tests. They run copies of this package, edited by `releases.py`."""
