"""Create the outbox table. Reversing this keeps the table, whose rows may be starts that have yet to be relayed."""

from typing import Any

from django.db import migrations

from graft.sdk.database_drivers import adapt
from graft.sdk.outbox.table import create_table


def create_outbox(_: object, editor: Any) -> None:
    # A project may also have databases of other kinds, which cannot hold an outbox.
    if editor.connection.vendor in ("postgresql", "sqlite"):
        create_table(adapt(editor.connection, is_async=False, async_hint=""))


class Migration(migrations.Migration):  # type: ignore[misc]
    atomic = False
    operations = (migrations.RunPython(create_outbox, migrations.RunPython.noop),)
