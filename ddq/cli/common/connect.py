"""Commands that talk to a server: their connection, the flags that they share, their result."""

from __future__ import annotations

import contextlib
import functools
import math
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Protocol

from ddq.cli.common.access import with_access
from ddq.cli.common.exits import UsageError, guarded
from ddq.cli.common.options import DEFAULT_TIMEOUT, Address, Json, Timeout
from ddq.cli.common.output import emit, say
from ddq.cli.common.settings_flags import configured
from ddq.cli.common.signatures import keyword, parameters_of, with_parameters
from ddq.client import Access, AccessError, Client
from ddq.config import DEFAULT_ADDRESS


class Connect(Protocol):
    """Connects to the server that the flags name."""

    def __call__(self, within_s: float = ...) -> contextlib.AbstractAsyncContextManager[Client]:
        """Give up connecting after ``within_s``, if that is less than ``--timeout``."""


@dataclass(frozen=True, slots=True)
class Result:
    """What a command prints.

    Attributes:
        document: with ``--json``.
        text: otherwise; a function prints more than one line.
    """

    document: Mapping[str, Any]
    text: str | Callable[[], None]

    def show(self, *, as_json: bool) -> None:
        """Prints it on stdout."""
        if as_json:
            emit(self.document)
        elif isinstance(self.text, str):
            say(self.text)
        else:
            self.text()


@contextlib.asynccontextmanager
async def connected(
    address: str, time_limit: timedelta, access: Access, within_s: float = math.inf
) -> AsyncIterator[Client]:
    """A client whose server answers.

    A person who waits should learn at once that no server is there, not at the end of the deadline.

    Raises:
        TransportError: no server is there.
        UsageError: ``access`` cannot be used for this address.
    """
    try:
        made = Client(address, timeout_s=time_limit.total_seconds(), access=access)
    except AccessError as error:
        raise UsageError(str(error)) from None
    async with made as client:
        await client.connect(timeout_s=min(within_s, time_limit.total_seconds()))
        yield client


def on_server(
    command: Callable[..., Coroutine[Any, Any, Result | None]],
) -> Callable[..., None]:
    """Makes a coroutine function with an argument ``connect: Connect`` a command.

    The command also has ``--json``, ``--address``, ``--timeout``, ``--config`` and the flags of
    with_access. ``--json`` decides how its result is printed; a function that prints by itself has
    an argument
    ``as_json: Json = False``.
    """
    own = parameters_of(command)
    prints_itself = "as_json" in own

    @functools.wraps(command)
    def wrapper(
        *, address: str, timeout: timedelta, access: Access, as_json: bool, **given: Any
    ) -> None:
        if prints_itself:
            given["as_json"] = as_json

        async def run() -> None:
            connect = functools.partial(connected, address, timeout, access)
            result = await command(connect=connect, **given)
            if result is not None:
                result.show(as_json=as_json)

        guarded(run())

    parameters = [each for name, each in own.items() if name != "connect"]
    if not prints_itself:
        parameters.append(keyword("as_json", Json, default=False))
    parameters.append(keyword("address", Address, default=DEFAULT_ADDRESS))
    parameters.append(keyword("timeout", Timeout, default=DEFAULT_TIMEOUT))
    parameters.append(keyword("access", Access, default=Access()))
    return configured(with_access(with_parameters(wrapper, parameters)))
