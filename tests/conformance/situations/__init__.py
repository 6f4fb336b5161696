"""The situations that every client must handle. docs/API.md names each after its rule."""

import inspect

from tests.conformance.situations import (
    access,
    cancels,
    connections,
    crashes,
    handlers,
    key_limits,
    leases,
    load,
    prefetch,
    presence,
    proxies,
    results,
    stopping,
)

# Each public coroutine function of these modules is a situation. The slowest modules come first.
SITUATIONS = {
    name.replace("_", "-"): function
    for module in (
        crashes,
        handlers,
        proxies,
        connections,
        leases,
        stopping,
        cancels,
        access,
        presence,
        prefetch,
        results,
        key_limits,
        load,
    )
    for name, function in vars(module).items()
    if inspect.iscoroutinefunction(function) and not name.startswith("_")
}

HEAVY = {name for name, function in SITUATIONS.items() if function.__module__ == load.__name__}
"""These run after the others, whose leases they would starve."""

PREFETCHING = {name for name, each in SITUATIONS.items() if each.__module__ == prefetch.__name__}
"""These turn the worker's prefetch on themselves."""
