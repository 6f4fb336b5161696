"""Seeded mutations: deliberate bugs that only a real cluster reveals. They are never shipped.

Each mutation patches a part of ddq in a process that then runs ``ddq`` as usual:

    python -m chaos.mutants.launch wait-left-out serve --store …
"""

LAUNCH_MODULE = f"{__name__}.launch"
"""The module name for ``python -m``."""
WITHOUT_TERMS = frozenset({"rule-off"})
"""These mutations change code that only a store without terms needs."""
