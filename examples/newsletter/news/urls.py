"""Two views, whose jobs start if and only if their transaction commits."""

from django import forms
from django.db import transaction
from django.http import JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

from .flows import mail, send_issue
from .models import Issue, Subscriber


class SubscribeForm(forms.Form):
    email = forms.EmailField(max_length=254)


class IssueForm(forms.Form):
    subject = forms.RegexField(r"^[^\r\n]+$", max_length=200)


@require_POST
@transaction.atomic
def subscribe(request):
    form = SubscribeForm(request.POST)
    if not form.is_valid():
        return JsonResponse(form.errors, status=400)
    subscriber, is_new = Subscriber.objects.get_or_create(email=form.cleaned_data["email"])
    if not is_new:
        return JsonResponse({"subscriber": subscriber.pk})
    welcome = mail.using(priority=10).enqueue(subscriber.pk, "Welcome")
    tips = mail.using(delay="3d").enqueue(subscriber.pk, "Three tips")
    return JsonResponse({"subscriber": subscriber.pk, "welcome": welcome.id, "tips": tips.id})


@require_POST
@transaction.atomic
def publish(request):
    form = IssueForm(request.POST)
    if not form.is_valid():
        return JsonResponse(form.errors, status=400)
    issue = Issue.objects.create(subject=form.cleaned_data["subject"])
    run = send_issue.enqueue(issue.pk)
    return JsonResponse({"issue": issue.pk, "run": run.id})


urlpatterns = [path("subscribers", subscribe), path("issues", publish)]
