"""The run list: params, time ranges, sorting, and search in causes."""

import random

import msgspec
import pytest

from graft.api.django_calls import DjangoCall
from graft.api.run_query import RunQuery
from graft.service.maintenance import indexer
from graft.service.queries.run_index import DIRECTORY, RunIndex
from graft.service.queries.search import BUCKET_BITS, RunFilter, _bucket_term
from graft.use_cases.explanations.run_filter import parse_filter, time_range_filter
from tests.support.waiting import until
from tests.support.web_api import open_api

VALUE = "[nodes.a]\nvalue = 1\n"
STORES = """
[nodes.load]
for_each = "range(20)"
tolerate = 20
nodes.pos.fail = "store-${ item + 100 } did not answer"
[nodes.notify]
fail = "the pager is off"
on_failure = "continue"
"""
CONVERT = """
def convert():
    try:
        return {}["CH" + "F"]
    except KeyError as error:
        raise ValueError("cannot convert") from error
"""


async def ids(api, **query):
    return [run["run_id"] for run in (await api.read("/runs", **query))["items"]]


async def test_params_are_listed_as_short_text_without_secrets(api):
    declared = "params = { day = { type = 'string' }, key = { type = 'string', secret = true }, n = { default = [1] } }"
    await api.run(f"{declared}\n{VALUE}", params={"day": "x" * 100, "key": "sesame-42", "n": [1, 2]})
    for sort in ("newest", "longest"):
        [run] = (await api.read("/runs", sort=sort))["items"]
        assert run["params"] == {"day": "x" * 79 + "…", "n": "[1,2]"}


@pytest.mark.parametrize(
    ("arguments", "is_secret", "listed"),
    [
        ('[[7, "a"], {"to": ["ann"]}]', False, '7, "a", to=["ann"]'),
        ("[[], {}]", False, ""),
        (f'[["{"x" * 100}"], {{}}]', False, '"' + "x" * 78 + "…"),
        ("[[7], {}]", True, None),
        ("no JSON", False, None),
    ],
)
async def test_the_arguments_of_a_django_task_are_listed(api, arguments, is_secret, listed):
    declared = f"params.task.type = 'string'\nparams.call = {{ type = 'any', secret = {str(is_secret).lower()} }}"
    call = msgspec.to_builtins(DjangoCall("default", "mail", 0, None, 1.5, arguments))
    await api.run(f"{declared}\n{VALUE}", params={"task": "shop.tasks.send", "call": call})
    [run] = (await api.read("/runs"))["items"]
    assert run["params"].get("call.arguments") == listed
    assert run["params"]["task"] == "shop.tasks.send"


@pytest.mark.parametrize("is_indexed", [False, True])
async def test_causes_tolerated_errors_and_start_times_are_found(tmp_path, monkeypatch, is_indexed):
    if is_indexed:
        monkeypatch.setattr(indexer, "MIN_RUNS", 0)
        monkeypatch.setattr(indexer, "POLL_SECONDS", 0.01)
    async with open_api(tmp_path) as api:
        (api.base / "finding_rates.py").write_text(CONVERT)
        await api.run("[nodes.a]\npython = 'finding_rates:convert'\n", "rates")
        await api.run(STORES, "stores")
        if is_indexed:
            await until(lambda: api.engine.candidates.is_complete)
        assert await ids(api, search="chf rates") == ["rates"]
        for words in ("store-100", "store-119", "pager"):
            assert await ids(api, search=words) == ["stores"]
        assert await ids(api, search="store-120") == []

        second, first = (run["started_at"] for run in (await api.read("/runs"))["items"])
        assert await ids(api, since=second) == ["stores"]
        assert await ids(api, until=second) == ["rates"]
        assert await ids(api, since=first, until=second + 1, status="failed") == ["rates"]
        assert await ids(api, since=second + 1) == await ids(api, until=0) == []


def test_the_term_of_a_time_range_covers_every_start_in_it():
    rng = random.Random(1)
    for _ in range(200):
        since = rng.randrange(1 << 42)
        until = since + 1 + rng.randrange(1 << rng.randrange(1, 44))
        [term] = RunFilter(RunQuery(where=time_range_filter(since, until))).terms
        assert len(term.split()) < 200
        for started in (since, rng.randrange(since, until), until - 1):
            assert {_bucket_term(bits, started >> bits) for bits in BUCKET_BITS} & set(term.split())


@pytest.mark.parametrize("where", ["started_at > '20260101'", "started_at < '2026-01-01 10:00'", "started_at > 'x'"])
def test_a_string_that_does_not_sort_like_its_time_is_no_range(where):
    assert not RunFilter(RunQuery(where=parse_filter(where))).terms


async def test_sorted_pages_list_each_run_once_and_report_a_cut(api, monkeypatch):
    for number in range(5):
        await api.run("[nodes.a]\nsleep = '30ms'\n" if number == 2 else VALUE, f"r{number}")
    rows = (await api.read("/runs"))["items"]
    for sort, field, sign in (("oldest", "started_at", 1), ("longest", "took_ms", -1), ("shortest", "took_ms", 1)):
        listed, cursor = [], ""
        while cursor is not None:
            page = await api.read("/runs", sort=sort, limit=2, cursor=cursor)
            listed, cursor = listed + page["items"], page["next_cursor"]
            assert page["sorted_among"] is None
        assert listed == sorted(rows, key=lambda row: (sign * row[field], row["run_id"]))
    monkeypatch.setattr("graft.web.routes.runs.MAX_SORTED", 3)
    page = await api.read("/runs", sort="oldest")
    assert ([run["run_id"] for run in page["items"]], page["sorted_among"]) == (["r2", "r3", "r4"], 3)

    newest_cursor = (await api.read("/runs", limit=1))["next_cursor"]
    for query in (
        {"sort": "x"},
        {"since": 2, "until": 1},
        {"since": 1 << 60},
        {"sort": "oldest", "cursor": newest_cursor},
    ):
        assert (await api.get("/runs", params=query)).status_code == 400


def test_an_index_without_the_new_terms_is_deleted(tmp_path):
    (tmp_path / DIRECTORY).mkdir()
    (old := tmp_path / DIRECTORY / "runs-1.sqlite").touch()
    RunIndex(tmp_path, create=True).close()
    assert not old.exists()
