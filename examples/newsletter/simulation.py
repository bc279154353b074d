"""The database with which each run of `graft sim --real` starts."""

from django.core.management import call_command
from news.models import Issue, Subscriber


def migrate():
    call_command("migrate")
    Subscriber(pk=1, email="reader@example.com").save()
    Issue(pk=1, subject="Hello").save()
