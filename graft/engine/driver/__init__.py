"""The driver that carries out the engine's effects: a sans-IO `orchestrator` and its Trio `host`."""
