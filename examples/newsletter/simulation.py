"""The newsletter's jobs in one flow, for `graft sim --real`, which does not set up Django."""

import django
from django.conf import settings
from django.core.mail import DNS_NAME
from django.core.management import call_command

settings.configure(
    INSTALLED_APPS=["graft.django", "news"],
    # A relative path leads to the simulation's copy of this directory.
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "simulation.sqlite3"}},
    EMAIL_BACKEND="django.core.mail.backends.console.EmailBackend",
)
django.setup()

from news.flows import app, delete_inactive, mail, send_issue  # noqa: E402
from news.models import Issue, Subscriber  # noqa: E402


def set_up():
    DNS_NAME._fqdn = "example.com"  # Django would look it up for the id of a message.
    call_command("migrate")
    Subscriber.objects.create(pk=1, email="ada@example.com")
    Issue.objects.create(pk=1, subject="Hello")


@app.flow(sim={"setup": "simulation:set_up"})
async def newsletter() -> None:
    await mail(1, "Welcome")
    await send_issue(1)
    await delete_inactive()
