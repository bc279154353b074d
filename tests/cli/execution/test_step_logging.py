"""`logging` records and tracebacks in step logs."""

import pytest

from graft.worker.logs.store import LogStore
from tests.support.terminals import graft_process

pytestmark = pytest.mark.slow

FLOW = """
import logging, threading
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated
from graft import Param, flow, task

SETUP
log = logging.getLogger("app")
log.addHandler(logging.NullHandler())
threads, both = ThreadPoolExecutor(1), threading.Barrier(2)

def talk(who):
    log.debug("hidden")
    log.info("hello %s", who)
    threads.submit(log.warning, "pooled %s", who).result()

@task
def threaded(who: str):
    both.wait()
    talk(who)
    both.wait()

@task
async def looped():
    talk("looped")

@task(executor="process")
def isolated():
    talk("isolated")

@task
def fails(token: str):
    logging.error("using %s", token)
    try:
        {}["key"]
    except KeyError as error:
        raise ValueError(token) from error

@flow
def talks(token: Annotated[str, Param(secret=True)]):
    fails(token).after(threaded("a", name="a"), threaded("b", name="b"), looped(), isolated())
"""
MASKS_A_COPY = """
def mask(record):
    return logging.makeLogRecord(vars(record) | {"args": ("***",)}) if record.name == "app" else record

logging.basicConfig(filename="app.log", level="INFO")
logging.root.handlers[-1].addFilter(mask)
"""
DEFAULT = ["INFO:app:hello {}", "WARNING:app:pooled {}"]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("setup", "expected"),
    [
        ("", DEFAULT),
        ("logging.basicConfig(filename='app.log', level='DEBUG')", DEFAULT),
        ("logging.basicConfig(format='> %(message)s')", ["> hello {}", "> pooled {}"]),
        ("logging.basicConfig(level='WARNING')", DEFAULT[1:]),
        pytest.param(MASKS_A_COPY, ["INFO:app:hello ***", "WARNING:app:pooled ***"], id="masked"),
    ],
)
def test_records_and_tracebacks_reach_their_step_once(tmp_path, setup, expected):
    (tmp_path / "flow.py").write_text(FLOW.replace("SETUP", setup))
    code, _, err = graft_process("run", "flow.py", "--id", "r", "--token", "hunter2hunter2", cwd=tmp_path)
    assert code == 1, err
    assert err.count("raise ValueError") == 1
    assert "INFO" not in err
    logs = LogStore(tmp_path / ".graft/logs")
    for step in ("a", "b", "looped", "isolated"):
        assert [line.text for line in logs.read("r", step)] == [text.format(step) for text in expected]
    text = "\n".join(line.text for line in logs.read("r", "fails"))
    assert text.count("using") == 1
    assert text.count("Traceback (most recent call last):") == 2
    assert "KeyError: 'key'" in text
    assert not any(word in text for word in ("hunter2", "graft/worker", "restored"))
