"""Run with `python manage.py test`. Tasks run in this process, so they see the test database, mocks and sent mail."""

from smtplib import SMTPServerDisconnected
from unittest import mock

from django.core import mail
from django.test import SimpleTestCase, TestCase

import graft
from graft.testing import play

from . import flows
from .models import Issue, Subscriber


class NewsletterTests(TestCase):
    def setUp(self):
        self.enterContext(flows.app.testing())

    def test_a_new_subscriber_gets_a_welcome_now_and_tips_later(self):
        self.client.post("/subscribers", {"email": "ada@example.com"})
        flows.app.settle()
        self.assertEqual([message.subject for message in mail.outbox], ["Welcome"])
        flows.app.advance("7d")
        self.assertEqual(len(mail.outbox), 2)

    def test_a_failed_message_is_retried(self):
        subscriber = Subscriber.objects.create(email="ada@example.com")
        with mock.patch.object(flows, "send_mail", side_effect=[SMTPServerDisconnected(), 1]) as send_mail:
            flows.mail.enqueue(subscriber.pk, "Welcome")
            flows.app.advance("1h")
        self.assertEqual(send_mail.call_count, 2)

    def test_an_issue_reaches_the_active_subscribers_despite_a_bad_address(self):
        for email in ("ada@example.com", "bad\n@example.com", "bob@example.com"):
            Subscriber.objects.create(email=email)
        Subscriber.objects.create(email="left@example.com", is_active=False)
        run_id = self.client.post("/issues", {"subject": "News"}).json()["run"]
        flows.app.settle()
        self.assertEqual(graft.get_run(run_id).result(), 2)
        self.assertCountEqual([message.to[0] for message in mail.outbox], ["ada@example.com", "bob@example.com"])
        self.assertEqual(Issue.objects.get().delivered, 2)

    def test_only_inactive_subscribers_are_deleted(self):
        Subscriber.objects.create(email="ada@example.com")
        Subscriber.objects.create(email="left@example.com", is_active=False)
        flows.delete_inactive.enqueue().result()
        self.assertEqual(Subscriber.objects.get().email, "ada@example.com")


class LogicTests(SimpleTestCase):
    def test_a_subscriber_who_leaves_during_an_issue_is_not_counted(self):
        mocks = {
            flows.load_issue: lambda issue_id: ("News", [1, 2, 3]),
            flows.mail: lambda subscriber_id, subject: subscriber_id != 2,
            flows.mark_delivered: {"returns": None},
        }
        self.assertEqual(play(flows.send_issue, params={"issue_id": 1}, mock=mocks).result(), 2)
