"""Two views, each of which starts a run when its transaction has committed."""

from django import forms
from django.db import transaction
from django.http import JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

from .flows import start_issue, start_onboarding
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
    if is_new:
        # If the start fails, `robust` logs the error and the request succeeds. `start_missed` makes up for it.
        transaction.on_commit(lambda: start_onboarding(subscriber.pk), robust=True)
    return JsonResponse({"subscriber": subscriber.pk})


@require_POST
@transaction.atomic
def publish(request):
    form = IssueForm(request.POST)
    if not form.is_valid():
        return JsonResponse(form.errors, status=400)
    issue = Issue.objects.create(subject=form.cleaned_data["subject"])
    transaction.on_commit(lambda: start_issue(issue.pk), robust=True)
    return JsonResponse({"issue": issue.pk})


urlpatterns = [path("subscribers", subscribe), path("issues", publish)]
