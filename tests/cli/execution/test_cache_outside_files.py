"""A cached task depends on the files that it reads outside its project."""

import pytest

from tests.cli.execution.test_cache_dependencies import run, write_flow

READERS = """
    import glob, mimetypes, os, tempfile
    from pathlib import Path

    DATA = Path(%r)

    def read(): return int((DATA / "sales").read_text())
    def listed(): return len(glob.glob(f"{DATA}/parts/*"))
    def probed(): return 1 + os.path.exists(DATA / "corrections")

    def unaffected():
        mimetypes.init()
        with tempfile.TemporaryDirectory(dir=DATA) as directory:
            Path(directory, "copy").write_text("1")
            return int(Path(directory, "copy").resolve().read_text())
"""


@pytest.mark.release
def test_a_change_outside_the_project_causes_a_miss(graft, write, tmp_path_factory):
    data = tmp_path_factory.mktemp("data")
    (data / "sales").write_text("1")
    (data / "parts" / "1").mkdir(parents=True)
    names = {"read", "listed", "probed", "unaffected"}
    write("outside_readers.py", READERS % str(data))
    write_flow("outside_readers", names)
    assert run(graft, "flow.toml") == (dict.fromkeys(names, 1), set())
    assert run(graft, "flow.toml") == (dict.fromkeys(names, 1), names)

    (data / "sales").write_text("2")
    (data / "parts" / "2").touch()
    (data / "corrections").touch()
    assert run(graft, "flow.toml") == (dict.fromkeys(names, 2) | {"unaffected": 1}, {"unaffected"})
    assert str(data / "sales") in graft("explain", "last", "read").out


def test_an_untraced_command_that_names_a_huge_directory_is_not_cached(graft, write, tmp_path_factory, monkeypatch):
    monkeypatch.setattr("graft.worker.cache.file_references.MAX_HASHED_FILES", 0)
    data = tmp_path_factory.mktemp("data")
    write("flow.toml", f"nodes.a = {{ run = 'ls {data}', cache = {{ ttl = '1d', observe = false }} }}")
    assert f"not cached: {data} is too large" in graft("run", "flow.toml").err
