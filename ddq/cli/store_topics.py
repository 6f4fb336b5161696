"""Which topics a `ddq store` command works on."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from ddq.cli.common.exits import complain

if TYPE_CHECKING:
    from ddq.store.runtime.open import Store
    from ddq.task import Topic

Topics = Annotated[
    list[str] | None,
    typer.Option(
        "--topic", "-t", help="Limit the command to this topic. Repeatable. Default: all topics."
    ),
]


async def find_topics(
    store: Store, names: list[str] | None, *, skip_unreadable: bool = True
) -> tuple[list[Topic], list[str]]:
    """Return the named topics, or all, and the names that do not exist.

    Args:
        skip_unreadable: whether an unreadable record among all topics is only a warning.

    Raises:
        StoreMalformed: a topic's record cannot be read.
    """
    from ddq.store.runtime.all_shards import operator_call  # noqa: PLC0415 - loaded when used

    if not names:
        topics, unreadable = await store.directory.load_all(lambda: operator_call(store))
        for error in unreadable:
            if not skip_unreadable:
                raise error
            complain(f"warning: skipping an unreadable topic: {error}")
        return topics, []
    found = {name: await store.topics.load(name, operator_call(store)) for name in names}
    return (
        [topic for topic in found.values() if topic is not None],
        [name for name, topic in found.items() if topic is None],
    )
