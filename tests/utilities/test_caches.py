"""The mappings of limited size."""

from graft.utilities.caches import BoundedDict, LruCache


def test_bounded_dict_evicts_oldest_key_even_if_it_was_used() -> None:
    cache = BoundedDict[str, int](limit=2)
    cache.update(a=1, b=2)
    cache["a"] += 10
    assert cache == {"a": 11, "b": 2}
    cache["c"] = 3
    assert list(cache) == ["b", "c"]


def test_setdefault_and_update_respect_the_limit() -> None:
    cache = BoundedDict[str, int](limit=2)
    cache.update(a=1, b=2, c=3)
    assert cache.setdefault("d", 4) == 4
    assert list(cache) == ["c", "d"]


def test_lru_cache_evicts_least_recently_used() -> None:
    cache = LruCache[str, int](2)
    cache.put("a", 1)
    cache.put("b", 2)
    assert cache.get("a") == 1
    cache.put("c", 3)
    assert (cache.get("a"), cache.get("b"), cache.get("c"), len(cache)) == (1, None, 3, 2)
