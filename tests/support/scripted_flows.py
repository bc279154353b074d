"""Random flows whose real steps (`scripted_steps`) and mocks follow the same script.

The outcome of a flow must not depend on timing, so steps run concurrently only if their failures are contained. Undos
eventually succeed and `once` steps have a check, so no run needs an operator.
"""

from random import Random

from tests.support.scripted_steps import CHECK_COMMAND, COMMAND

LOST = "lost_reply"
ERRORS = {  # the first two imply that the step had no effect
    "run": ("exit.1", "exit.75", "exit.99", "exit.137", LOST),
    "http": ("http.503", "http.402", "http.504", LOST),
    "python": ("python.KeyError", "python.ValueError", "python.Skip", LOST),
}


class FlowGenerator:
    """The generator of one seed's flow document."""

    def __init__(self, seed, url):
        self._rng, self._url = Random(seed), url
        self._mocks, self._count = {}, 0

    def flow(self):
        nodes = self._block("")
        return {
            "graft": 1,
            "name": "scripted",
            "params": {"text": {"type": "any", "default": "many"}},
            "state": {"total": {"type": "int", "reduce": "add"}},
            "nodes": nodes,
            "finally": {"tidy": self._task("tidy", "1", self._kind(), [])},
            "outputs": {name: f"${{ default({name}.out, None) }}" for name in nodes} | {"total": "${ state.total }"},
            "sim": {"mock": self._mocks},
        }

    def _chance(self, probability):
        return self._rng.random() < probability

    def _kind(self):
        return self._rng.choices(list(ERRORS), (3, 3, 1))[0]

    def _block(self, prefix):
        nodes, numbers, barrier = {}, ["1"], []
        for _ in range(self._rng.randint(1, 2) if prefix else self._rng.randint(3, 5)):
            self._count += 1
            name, number = f"s{self._count}", self._rng.choice(numbers)
            node = self._node(prefix + name, number)
            is_contained = self._chance(0.45)
            if needs := barrier if is_contained else list(nodes):
                is_strict = self._chance(0.4) and not any("catch" in other for other in nodes.values())
                joins = ["none_failed", "all_succeeded"] if is_strict else ["all_done"]
                node |= {"needs": needs, "join": self._rng.choice(joins)}
            if number != "1" and self._chance(0.3):
                node["when"] = f"{number} > 1"
            nodes[name] = node
            if is_contained:
                node["on_failure"] = "continue"
            else:
                nodes |= self._handler(prefix, name, node) if self._chance(0.4) else {}
                barrier = list(nodes)
            if "returns" in node and "for_each" not in node:
                numbers.append(f"default({name}.out, 0)")
        return nodes

    def _handler(self, prefix, name, node):
        patterns = ["*", *(errors[0] for kind, errors in ERRORS.items() if kind in node)]
        node["catch"] = [{"on": [self._rng.choice(patterns)], "to": f"{name}_caught"}]
        handler = self._task(f"{prefix}{name}_caught", "1", self._kind(), [])
        return {f"{name}_caught": handler | ({"ends": "failed"} if self._chance(0.2) else {})}

    def _node(self, path, number):
        if self._chance(0.06):
            self._mocks[path] = {"latency": "300s"}
            return {"exec": ["sleep", "300"], "timeout": "20ms", "retry": {"attempts": 2, "initial": "1ms"}}
        is_group = path.count("/") < 2 and self._chance(0.2)
        node = {"nodes": self._block(f"{path}/")} if is_group else self._step(path, number)
        if self._chance(0.25):
            node |= {"for_each": f"${{ range({number}) }}", "as": f"item{path.count('/')}"}
            node |= self._rng.choice([{"tolerate": "100%"}, {"max_parallel": 1}, {"max_parallel": 1, "tolerate": 1}])
        elif not is_group and self._chance(0.1):
            node["repeat"] = {"until": f"default({path.rpartition('/')[2]}.out, 0) > 2", "max": 2}
        return node

    def _step(self, path, number):
        kind = self._kind()
        script = self._rng.choices(ERRORS[kind], k=self._rng.choice([0, 0, 1, 1, 2]))
        if script == [LOST, "http.402"]:  # the simulator assumes that a service does not reject a key it has accepted
            script.reverse()
        node, retry = self._task(path, number, kind, script), {"attempts": self._rng.randint(2, 3), "initial": "1ms"}
        if self._chance(0.3):
            node |= {"effect": "once", "check": self._check(path, number, kind)}
            retry["on"] = list(ERRORS[kind][:2])
        elif kind == "run" and self._chance(0.5):
            total = self._rng.choice([number, number, "params.text"])  # the last is invalid
            node["env"]["update"] = f"${{ json({{'total': {total}}}) }}"
            self._mocks[path]["state"] = {"total": f"${{ {total} }}"}
        elif kind == "run" and self._chance(0.3):
            node["env"]["result"], self._mocks[path]["returns"] = "${ json(params.text) }", "${ params.text }"
        if kind == "run" and self._chance(0.7):
            node["skip_on"] = [99]
        if self._chance(0.6):
            node["retry"] = retry
        if self._chance(0.5):
            node["undo"] = self._undo(path)
        return node

    def _undo(self, path):
        kind = self._kind()
        undo = self._task(f"{path}.undo", "1", kind, self._rng.choice([[], [ERRORS[kind][0]]]))
        del undo["returns"], self._mocks[f"{path}.undo"]["returns"]
        if kind == "run":
            undo["env"]["update"] = ""  # it would inherit the step's
        return undo | {"retry": {"attempts": 2, "initial": "1ms"}}

    def _task(self, path, number, kind, script):
        self._mocks[path] = {"returns": f"${{ {number} + 1 }}"} | ({"errors": script} if script else {})
        inputs = {"number": f"${{ {number} }}", "script": " ".join(script)}
        executor = {"executor": "process"} if LOST in script else {}
        return {
            "run": {"run": COMMAND, "env": inputs},
            "http": {"http": {"method": "POST", "url": self._url, "json": inputs}, "output": "json"},
            "python": {"python": "scripted_steps:function", "with": inputs, **executor},
        }[kind] | {"returns": "int"}

    def _check(self, path, number, kind):
        inputs, key = {"number": f"${{ {number} }}"}, {"key": f"${{ {path.rpartition('/')[2]}.key }}"}
        return {
            "run": {"run": CHECK_COMMAND},
            "http": {"http": {"method": "POST", "url": f"{self._url}/check", "json": inputs | key}},
            "python": {"python": "scripted_steps:check", "with": inputs},
        }[kind]
