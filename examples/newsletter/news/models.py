"""Subscribers, and the issues that they get."""

from django.db import models


class Subscriber(models.Model):
    email = models.EmailField(unique=True)
    is_active = models.BooleanField(default=True)

    objects = models.Manager()


class Issue(models.Model):
    subject = models.CharField(max_length=200)
    delivered = models.IntegerField(null=True)  # None until every delivery has ended

    objects = models.Manager()
