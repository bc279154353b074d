"""The background jobs. With Celery, this would be tasks.py, celery.py and the schedule of Celery Beat."""

from django.core.mail import send_mail
from django.utils import timezone

import graft
import graft.django
from graft import Retry, sleep, task

from .models import Issue, Subscriber

app = graft.django.App("newsletter", retention={"age": "30d"})

TIPS_DELAY = "3d"
MAIL_RETRY = Retry(5, initial="1s")


# A run's id comes from its row, so starting it again does nothing.


def start_onboarding(subscriber_id: int) -> None:
    graft.start(onboard, {"subscriber_id": subscriber_id}, id=f"onboard-{subscriber_id}")


def start_issue(issue_id: int) -> None:
    graft.start(send_issue, {"issue_id": issue_id}, id=f"issue-{issue_id}")


@task(retry=MAIL_RETRY)
def mail(subscriber_id: int, subject: str) -> bool:
    """Send one message, unless the subscriber has left. A crash at the wrong moment can send it twice."""
    subscriber = Subscriber.objects.filter(pk=subscriber_id, is_active=True).first()
    if subscriber is None:
        return False
    send_mail(subject, "Thanks for reading.", "news@example.com", [subscriber.email])
    return True


@task(retry=Retry(5))
async def mark_welcomed(subscriber_id: int) -> None:
    await Subscriber.objects.filter(pk=subscriber_id).aupdate(welcomed_at=timezone.now())


@app.flow
async def onboard(subscriber_id: int) -> None:
    """Welcome a subscriber, and send tips three days later."""
    await mail(subscriber_id, "Welcome")
    await mark_welcomed(subscriber_id)
    await sleep(TIPS_DELAY)
    await mail(subscriber_id, "Three tips")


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


@task
def start_missed() -> None:
    """Start the runs of rows whose process died between the commit and the start."""
    for subscriber_id in Subscriber.objects.filter(welcomed_at=None).values_list("pk", flat=True):
        start_onboarding(subscriber_id)
    for issue_id in Issue.objects.filter(delivered=None).values_list("pk", flat=True):
        start_issue(issue_id)


@app.flow(schedules=[{"cron": "*/5 * * * *"}])
async def sweep() -> None:
    await start_missed()
