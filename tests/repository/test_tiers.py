"""Plain `pytest` runs the quick tier, which samples every package."""

from types import SimpleNamespace

import pytest

from tests.support import tiers
from tests.support.tiers import QUICK, ROOT

# The packages whose quick tests are not in a directory of the same name.
TESTED_BY = {
    "django": "tests/apps/test_django_app.py",
    "programs": "tests/end_to_end",
    "testing": "tests/sim/test_mock_runs.py",
}
PACKAGES = sorted(file.parent.name for file in ROOT.glob("graft/*/__init__.py"))


def configure(source=pytest.Config.ArgsSource.TESTPATHS, **options):
    option = SimpleNamespace(**{"markexpr": "", "keyword": "", "lf": False} | options)
    config = SimpleNamespace(option=option, args_source=source)
    tiers.pytest_configure(config)
    return config


def is_collected(path, config):
    return not any(tiers.pytest_ignore_collect(part, config) for part in (path, *path.parents) if ROOT in part.parents)


@pytest.mark.parametrize("package", PACKAGES)
def test_every_package_has_quick_tests(package):
    tests = ROOT / TESTED_BY.get(package, f"tests/{package}")
    assert any(is_collected(file, configure()) for file in (tests, *tests.rglob("test_*.py")) if file.is_file())


@pytest.mark.parametrize("path", ["tests/apps/test_django.py", "tests/raft/driver/test_cluster.py", "docs/index.md"])
def test_plain_pytest_does_not_import_other_files(path):
    assert (ROOT / path).exists()
    assert not is_collected(ROOT / path, configure())
    assert is_collected(ROOT / path, configure(markexpr="not release"))


@pytest.mark.parametrize(
    "selection", [{"source": pytest.Config.ArgsSource.ARGS}, {"keyword": "cache"}, {"markexpr": "slow"}, {"lf": True}]
)
def test_a_selection_is_not_limited_to_the_quick_tier(selection):
    assert configure().option.markexpr == QUICK
    assert configure(**selection).option.markexpr != QUICK


@pytest.mark.parametrize("kind", tiers.REAL_STARTS)
def test_each_real_start_names_a_test(kind):
    file, *_, name = tiers.REAL_STARTS[kind].split("::")
    assert f"def {name}(" in (ROOT / file).read_text()


def test_ci_runs_only_the_first_case_of_a_matrix():
    def case(name, *markers):
        markers = {"matrix", *markers}
        return SimpleNamespace(
            nodeid=name,
            path=ROOT / "test.py",
            markers=markers,
            add_marker=markers.add,
            get_closest_marker=markers.__contains__,
        )

    cases = [case("a[full]", "release"), case("a[1]"), case("a[2]"), case("b[1]")]
    tiers.pytest_collection_modifyitems(cases)
    assert [case.nodeid for case in cases if "release" not in case.markers] == ["a[1]", "b[1]"]
