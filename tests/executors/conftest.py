import pytest


def pytest_itemcollected(item):
    """Leave the tests of a class to `nox -s release` if it has an `IN_CI` that omits them. Most are inherited."""
    in_ci = getattr(getattr(item, "cls", None), "IN_CI", None)
    if in_ci is not None and item.name not in in_ci:
        assert all(hasattr(item.cls, name.partition("[")[0]) for name in in_ci), f"{item.cls}.IN_CI is out of date"
        item.add_marker(pytest.mark.release)
