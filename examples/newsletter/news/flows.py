"""The background jobs. With Celery, this would be tasks.py, celery.py and the schedule of Celery Beat."""

from django.core.mail import send_mail

import graft.django
from graft import Retry, task

from .models import Issue, Subscriber

app = graft.django.App("newsletter", outbox=True, retention={"age": "30d"})


@app.task(queue="mail", retry=Retry(5, initial="1s"))
def mail(subscriber_id: int, subject: str) -> bool:
    """Send one message, unless the subscriber has left. A crash at the wrong moment can send it twice."""
    subscriber = Subscriber.objects.filter(pk=subscriber_id, is_active=True).first()
    if subscriber is None:
        return False
    send_mail(subject, "Thanks for reading.", "news@example.com", [subscriber.email])
    return True


@app.task(schedules=[{"cron": "0 3 * * *"}], retry=Retry(5))
async def delete_inactive() -> None:
    """Delete the addresses of the subscribers who have left."""
    await Subscriber.objects.filter(is_active=False).adelete()


@task(retry=Retry(5))
def load_issue(issue_id: int) -> tuple[str, list[int]]:
    recipients = Subscriber.objects.filter(is_active=True).values_list("pk", flat=True)
    return Issue.objects.get(pk=issue_id).subject, list(recipients)


@task(retry=Retry(5))
def mark_delivered(issue_id: int, count: int) -> None:
    Issue.objects.filter(pk=issue_id).update(delivered=count)


@app.flow
async def send_issue(issue_id: int) -> int:
    """Send an issue to every subscriber, eight at a time. One bad address does not stop the others."""
    subject, recipients = await load_issue(issue_id)
    results = await mail.map(recipients, subject, max_parallel=8, tolerate="100%")
    count = results.count(True)
    await mark_delivered(issue_id, count)
    return count
