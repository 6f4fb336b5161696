"""What a flag means when it is given twice with different values.

A repeatable flag takes all values, and the last value of a setting overrides the others, as
wrappers and aliases expect. Any other flag selects or names something, and is rejected.
"""

from __future__ import annotations

import copy
from collections.abc import Sequence
from typing import Any

from ddq.cli.common.exits import UsageError, complain

_OVERRIDABLE = {
    "--at",
    "--concurrency",
    "--count",
    "--dead-retention",
    "--debounce-limit",
    "--delay",
    "--durability",
    "--expire-after",
    "--expires",
    "--grace",
    "--id-prefix",
    "--initial-backoff",
    "--jitter",
    "--journal-max-entries",
    "--lease",
    "--limit",
    "--max-attempts",
    "--max-backoff",
    "--max-bytes",
    "--max-leased",
    "--max-leases-per-second",
    "--max-memory-per-process",
    "--max-run",
    "--max-tasks",
    "--max-tasks-per-process",
    "--multiplier",
    "--on-conflict",
    "--out",
    "--prefetch",
    "--shards",
    "--timeout",
    "--tombstone-retention",
    "--until-idle",
    # These have environment variables, but could be expected to add up.
    "--config",
    "--data-nodes",
    "--ddq-config",
    "--peers",
    "--sentinels",
    "--store-address-map",
}
"""Settings whose override is noted on stderr. Others with an environment variable are silent."""


def check_repeats(command: Any, ctx: Any, args: Sequence[str]) -> None:
    """Note each overridden setting, and raise UsageError if a value would be dropped otherwise."""
    single = [
        each
        for each in command.params
        if each.param_type_name == "option" and not (each.multiple or each.is_flag)
    ]
    # The parser keeps only the last value, unless it takes the flag for a repeatable one.
    collecting = copy.copy(command)
    collecting.params = [_repeatable(each) if each in single else each for each in command.params]
    given = collecting.make_parser(ctx).parse_args(list(args))[0]
    for option in single:
        values = given.get(option.name, [])
        if len(set(values)) < 2:
            continue
        flag = max(option.opts, key=len)
        if flag in _OVERRIDABLE:
            complain(f"{flag} is given more than once; only the last value is used")
        elif not option.envvar and len({option.process_value(ctx, each) for each in values}) > 1:
            raise UsageError(
                f"{flag} takes one value, but is given {' and '.join(map(repr, values))}; give "
                "it once, or run the command once for each value"
            )


def _repeatable(option: Any) -> Any:
    repeatable = copy.copy(option)
    repeatable.multiple = True
    return repeatable
