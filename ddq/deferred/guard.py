"""Keep a function's replacements, cancels and reschedules away from other functions' tasks.

A request names its function, and the store rejects it if the id belongs to a call of another.
Only the App knows whether that name is one of its other functions. If not, the task may date from
before a rename, so the request is sent again with that name too.
"""

from collections.abc import Awaitable, Callable

from ddq.errors import FUNCTION, WrongFunction

type IsForeign = Callable[[str, str], bool]
"""Given a function's name and a stored name, returns whether that is another function's."""


def wrong_function(topic: str, task_id: str, own: str, found: str) -> WrongFunction:
    """Return the error for a request of the function ``own`` that has met a task of ``found``."""
    return WrongFunction(
        f"{topic}/{task_id} is a task of {found}, so {own} has left it unchanged. All functions "
        f'of an App share its ids; give each its own, such as "{own}:{task_id}"',
        metadata={FUNCTION: found},
    )


def widened(
    topic: str,
    task_id: str,
    functions: tuple[str, ...],
    is_foreign: IsForeign | None,
    error: WrongFunction,
) -> tuple[str, ...] | WrongFunction:
    """Return the names with which to repeat a rejected request, or the error for its caller."""
    found = error.metadata.get(FUNCTION, "")
    if found in functions or is_foreign is None or is_foreign(functions[0], found):
        return wrong_function(topic, task_id, functions[0], found)
    return (*functions, found)


async def guarded[R](
    topic: str,
    task_id: str,
    functions: tuple[str, ...],
    is_foreign: IsForeign | None,
    send: Callable[..., Awaitable[R]],
) -> R:
    """Call ``send(expected_functions=...)``, or raise WrongFunction."""
    while True:
        try:
            return await send(expected_functions=functions)
        except WrongFunction as error:
            names = widened(topic, task_id, functions, is_foreign, error)
        if isinstance(names, WrongFunction):
            raise names
        functions = names
