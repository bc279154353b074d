"""The newer of the system's zone rules and those of the `tzdata` package apply."""

import zoneinfo
from importlib.resources import files

import pytest

from graft.calendars import check_zone, scheduled_times
from graft.expressions.budget import Budget, Meter
from graft.expressions.dates import astimezone
from graft.plan.deployment import DeclaredSchedule
from graft.utilities.time_zones import load_zone

HOUR_MS = 3_600_000


@pytest.fixture
def system(tmp_path):
    """A system database in which Tokyo, and a zone that only it has, are at UTC."""
    (tmp_path / "Asia").mkdir()
    for name in ("Asia/Tokyo", "Factory_Floor"):
        (tmp_path / name).write_bytes((files("tzdata.zoneinfo") / "UTC").read_bytes())

    def use(path):
        zoneinfo.reset_tzpath(path)
        zoneinfo.ZoneInfo.clear_cache()
        load_zone.cache_clear()

    use([str(tmp_path)])
    yield tmp_path
    use(None)


@pytest.mark.parametrize(
    ("file", "text", "hours"),
    [
        ("tzdata.zi", "# version 2020a\n# more", 9),
        ("tzdata.zi", "# version 2999a\n# more", 0),
        ("+VERSION", "2999a\n", 0),
        ("tzdata.zi", "# version unknown\n", 9),
        ("other", "", 9),
    ],
)
def test_schedules_and_expressions_follow_the_newer_rules(system, file, text, hours):
    (system / file).write_text(text)
    schedule = DeclaredSchedule("daily", cron="0 12 * * *", tz="Asia/Tokyo")
    assert next(scheduled_times(schedule, 0)) == (12 - hours) * HOUR_MS
    assert astimezone(Meter({}.get, Budget(), 0), "2030-01-15T00:00:00Z", "Asia/Tokyo").startswith(
        f"2030-01-15T0{hours}:00"
    )


def test_a_zone_that_only_the_system_has_is_found(system):
    check_zone("Factory_Floor")
    for name in ("Asia", "../zoneinfo/UTC", "__init__.py", "Nowhere"):
        with pytest.raises(ValueError, match="no such time zone"):
            check_zone(name)
