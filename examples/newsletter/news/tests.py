"""Run with `python manage.py test`. Tasks run in this process, so they see the test database, mocks and the outbox."""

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
        self.enterContext(mock.patch.object(flows, "TIPS_DELAY", "0s"))

    def post(self, url, **data):
        # A `TestCase` never commits, so it has to run the callbacks itself.
        with self.captureOnCommitCallbacks(execute=True):
            return self.client.post(url, data)

    def subjects(self):
        return [message.subject for message in mail.outbox]

    def test_a_new_subscriber_gets_a_welcome_and_tips(self):
        pk = self.post("/subscribers", email="ada@example.com").json()["subscriber"]
        graft.get_run(f"onboard-{pk}").result()
        self.assertEqual(self.subjects(), ["Welcome", "Three tips"])
        self.assertIsNotNone(Subscriber.objects.get().welcomed_at)

    def test_a_failed_message_is_retried(self):
        subscriber = Subscriber.objects.create(email="ada@example.com")
        with mock.patch.object(flows, "send_mail", side_effect=[SMTPServerDisconnected(), 1, 1]) as send_mail:
            graft.run(flows.onboard, {"subscriber_id": subscriber.pk})
        self.assertEqual([call.args[0] for call in send_mail.call_args_list], ["Welcome", "Welcome", "Three tips"])

    def test_an_issue_reaches_the_active_subscribers_despite_a_bad_address(self):
        for email in ("ada@example.com", "bad\n@example.com", "bob@example.com"):
            Subscriber.objects.create(email=email)
        Subscriber.objects.create(email="left@example.com", is_active=False)
        pk = self.post("/issues", subject="News").json()["issue"]
        self.assertEqual(graft.get_run(f"issue-{pk}").result(), 2)
        self.assertCountEqual([message.to[0] for message in mail.outbox], ["ada@example.com", "bob@example.com"])
        self.assertEqual(Issue.objects.get().delivered, 2)

    def test_the_sweep_starts_a_missed_run_once(self):
        subscriber = Subscriber.objects.create(email="ada@example.com")  # as if the process had died after the commit
        graft.run(flows.sweep)
        graft.run(flows.sweep)
        graft.get_run(f"onboard-{subscriber.pk}").result()
        self.assertEqual(self.subjects(), ["Welcome", "Three tips"])


class LogicTests(SimpleTestCase):
    def test_the_tips_follow_the_welcome_in_virtual_time(self):
        subjects = []

        def record(subscriber_id, subject):
            subjects.append(subject)
            return True

        play(
            flows.onboard,
            params={"subscriber_id": 1},
            mock={flows.mail: record, flows.mark_welcomed: {"returns": None}},
        ).result()
        self.assertEqual(subjects, ["Welcome", "Three tips"])
