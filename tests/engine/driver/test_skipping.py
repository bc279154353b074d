"""Steps that skip themselves, in clusters whose members may run older versions."""

from __future__ import annotations

from tests.support.steady_clock import steady_clock  # noqa: F401

FLOW = "[nodes.a]\nrun = 'exit 99'\nskip_on = [99]\n"
