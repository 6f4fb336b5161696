"""Browsers that have signed in: each has a client of the gRPC API, with its own token."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import Counter, OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field

from ddq.client import AccessError, Client
from ddq.errors import PermissionDenied, Unauthenticated

IDLE_MAX_S = 12 * 3_600.0
"""A session ends when it was not used for so long."""
SESSIONS_MAX_COUNT = 200
"""Each has a connection to the server. One more ends a session of the token that has most of them,
so that a token cannot end those of others."""
SIGN_INS_MAX_COUNT = 8
"""At a time: each connects to the server, before it is known who asks."""
PROBE_TOKEN = "ddq_console_no-token"  # noqa: S105 - no server knows it
CONFIRM = "make the server require tokens (ddq serve --access-file)"

Connect = Callable[[str | None], Client]
"""Makes a client that sends a token; None: it sends none."""


class SignInError(Exception):
    """The token is not accepted; the message is for the person who gave it."""


@dataclass(slots=True)
class _Session:
    client: Client
    token: str = field(repr=False)
    used_s: float


async def _present_token(client: Client) -> None:
    """Make a call that needs a token, and that a server answers even while its store is down."""
    await client.store_status(page_size=1)


async def checks_tokens(connect: Connect) -> bool:
    """Whether the server refuses a token that it does not know.

    Raises:
        DdqError: it did not answer.
    """
    client = connect(PROBE_TOKEN)
    try:
        await _present_token(client)
    except Unauthenticated:
        return True
    finally:
        await client.close()
    return False


class Sessions:
    """The browsers that have signed in.

    Args:
        connect: makes their clients.
        open_to_all: whether a browser without a session is served too, as far as the server lets
            callers without a token.
    """

    def __init__(self, connect: Connect, *, open_to_all: bool) -> None:
        self._connect = connect
        self._anonymous = connect(None) if open_to_all else None
        self._sessions: OrderedDict[str, _Session] = OrderedDict()
        self._signing_in = asyncio.Semaphore(SIGN_INS_MAX_COUNT)

    async def client_of(self, session_id: str | None) -> Client | None:
        """The client of a browser; None: it has to sign in."""
        await self._end_idle()
        session = self._sessions.get(session_id or "")
        if session is None:
            return self._anonymous
        session.used_s = time.monotonic()
        self._sessions.move_to_end(session_id or "")
        return session.client

    def is_signed_in(self, session_id: str | None) -> bool:
        """Whether there is a session to end."""
        return (session_id or "") in self._sessions

    async def sign_in(self, token: str) -> str:
        """A new session; its id is for the browser's cookie.

        Raises:
            SignInError: the server does not accept the token.
            DdqError: the server did not answer.
        """
        try:
            client = self._connect(token.strip())
        except AccessError as error:
            raise SignInError(str(error)) from None
        try:
            async with self._signing_in:
                await self._check(client)
        except BaseException:
            await client.close()
            raise
        session_id = secrets.token_urlsafe(32)
        self._sessions[session_id] = _Session(client, token.strip(), time.monotonic())
        if len(self._sessions) > SESSIONS_MAX_COUNT:
            await self.sign_out(self._surplus())
        return session_id

    def _surplus(self) -> str:
        """The session to end: the least recently used one of the token that has most of them."""
        counts = Counter(session.token for session in self._sessions.values())
        ((token, _),) = counts.most_common(1)
        return next(name for name, session in self._sessions.items() if session.token == token)

    async def _check(self, client: Client) -> None:
        try:
            await _present_token(client)
        except PermissionDenied:
            # It is known, and may use some topics.
            pass
        except Unauthenticated as error:
            raise SignInError(error.message) from None
        if self._anonymous is None and not await checks_tokens(self._connect):
            # Else any text would open the console to everyone who reaches it.
            raise SignInError(
                f"Sign-in is disabled because the server accepts every token: {CONFIRM}."
            )

    async def sign_out(self, session_id: str | None) -> None:
        """Ends a session; does nothing if there is none."""
        session = self._sessions.pop(session_id or "", None)
        if session is not None:
            await session.client.close()

    async def close(self) -> None:
        """Ends every session."""
        clients = [session.client for session in self._sessions.values()]
        self._sessions.clear()
        for client in (*clients, *([self._anonymous] if self._anonymous else [])):
            await client.close()

    async def _end_idle(self) -> None:
        since_s = time.monotonic() - IDLE_MAX_S
        for session_id, session in list(self._sessions.items()):
            if session.used_s >= since_s:
                return
            await self.sign_out(session_id)
