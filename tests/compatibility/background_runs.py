"""Run the app in `background_project/` with any mix of releases.

`python -m tests.compatibility.background_runs RELEASE` records a release's project in `fixtures/`:

* `.graft`: finished, failed, queued and delayed background tasks, and flows that wait for a signal, a run or a timer.
  Every unfinished run is shelved, except the first of each queue;
* `mail.db`: a SQLite database with outbox rows that no worker has seen;
* `ledger`: the effects so far.

A member shelves only the runs beyond a few hundred. To keep the archive small, the recording sets the release's
`policy.WINDOW` to 0. That changes which runs the leader chooses, but not how they are stored.
"""

import json
import os
import signal
import sqlite3
import sys
import tempfile
from collections import Counter
from contextlib import closing
from pathlib import Path

from graft.engine.driver.state.view import StateView
from graft.storage.reader import open_reader
from tests.apps.harness import owner_of
from tests.compatibility.app_runs import AppProject
from tests.compatibility.make_fixture import pack
from tests.compatibility.releases import check_out
from tests.support.waiting import until_sync

POSTAGES = {
    "sent": "0.85",
    "queued": "7.70",
    "overdue": "0.85",
    "distant": "0.85",
    "row": "5.55",
    "large-row": "300000.85",
    "distant-row": "0.85",
}
OUTCOMES = {
    **{name: f"Letter(to='{name}', postage=Decimal('{postage}'))" for name, postage in POSTAGES.items()},
    "cause": "Jammed('tray 2')",
    "jammed": "franked",
    "@box": ["box", "for @box"],
    "@crate": ["crate", "for @crate"],
    "courier": ["child", "for child"],
    "deliveries": [number * number for number in range(150)],
    "bills": list(range(8)),
}
BILLS = [f"bill-{number}" for number in OUTCOMES["bills"]]
EFFECTS = [
    *(f"send-{name}" for name in POSTAGES),
    *(f"accept-{name}" for name in ("box", "child", "crate")),
    *(f"deliver-{number}" for number in range(150)),
    *BILLS,
    "frank",
]
UNFINISHED_RUNS = 165
SHELVED_RUNS = 162
SHELVE_EVERY_RUN = "from graft.engine.backlog import policy\npolicy.WINDOW = 0\n"


class Mailroom(AppProject):
    def __init__(self, directory):
        super().__init__(directory, "background_project", "mailroom:app")

    def effects(self):
        """Return the effects in their order, each with the `graft.__file__` of the worker that has caused it."""
        return [tuple(json.loads(line)) for line in self.read("ledger").splitlines()]

    def query(self, statement):
        """Commit a statement in the database of the outbox, and return its rows."""
        with closing(sqlite3.connect(self.directory / "mail.db", timeout=60)) as db, db:
            return db.execute(statement).fetchall()

    def wait_for_relay(self):
        until_sync(lambda: not self.query("SELECT flow, error FROM graft_outbox"))

    def count_shelved(self):
        """Return the number of shelved runs in the store. This ignores any entries of the log that it lacks."""
        with closing(open_reader(self.data)) as store:
            return len(list(StateView(store).shelved_runs()))

    def queueing_of(self, run_id):
        """Return the priority and the tenant of a run, or None if the store does not have it yet."""
        with closing(open_reader(self.data)) as store:
            run = StateView(store).run_by_id(run_id)
        return run and (run.priority, run.tenant)

    def finish(self, program, **variables):
        """Finish the runs, and check their results, that each effect has happened once, and the order of one key."""
        self.wait_for_relay()
        outcomes = self.drive(program, "finish", **variables)
        assert outcomes == OUTCOMES, {name: outcome for name, outcome in outcomes.items() if outcome != OUTCOMES[name]}
        effects = [effect for effect, _ in self.effects()]
        assert Counter(effects) == Counter(EFFECTS), effects
        assert [effect for effect in effects if effect in BILLS] == BILLS, effects


def main(release):
    with tempfile.TemporaryDirectory() as directory, closing(Mailroom(Path(directory, "mailroom"))) as mailroom:
        program = check_out(release, Path(directory, "code"))
        patch = Path(directory, "code/sitecustomize.py")
        patch.write_text(SHELVE_EVERY_RUN)
        worker = mailroom.released_worker(program)
        mailroom.drive(program, "start")
        worker.terminate()
        worker.wait()
        mailroom.drive(program, "enqueue", MAILROOM_DELAY="20s")
        until_sync(lambda: mailroom.count_shelved() == SHELVED_RUNS)
        if daemon := owner_of(mailroom.data):
            os.kill(daemon, signal.SIGTERM)
        until_sync(lambda: not owner_of(mailroom.data))

        # The ledger names the temporary directory of the release's code.
        mailroom.write("ledger", "".join(json.dumps([effect, release]) + "\n" for effect, _ in mailroom.effects()))
        pack(f"{release}-background", mailroom.directory, [".graft", "mail.db", "ledger"])

        # The release itself must give the expected results.
        patch.unlink()
        mailroom.write("errors", "")
        mailroom.released_worker(program)
        mailroom.finish(program)


if __name__ == "__main__":
    main(*sys.argv[1:])
