"""The sorted mapping behind the queues, compared with a dict."""

import random

from graft.engine.scheduler import ordered


def test_it_stays_sorted_as_blocks_split_and_empty(monkeypatch):
    monkeypatch.setattr(ordered, "MAX_BLOCK", 4)
    rng = random.Random(1)
    mapping = ordered.Ordered()
    model = {}
    for _ in range(2000):
        name = rng.randrange(40)
        number = rng.randrange(20)
        if name not in model:
            mapping.put(name, None, number)
            model[name] = number
        elif rng.random() < 0.5:
            mapping.move(name, number)
            model[name] = number
        else:
            mapping.remove(name)
            del model[name]
        expected = sorted(zip(model.values(), model, strict=True))
        assert list(mapping.entries()) == expected
        assert list(mapping.entries_from(number, name)) == [entry for entry in expected if entry >= (number, name)]
        assert not expected or mapping.first() == expected[0]
