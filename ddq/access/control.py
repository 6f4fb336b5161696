"""Access control: who a caller is, and whether the caller may make a request.

A caller is known by the token of its call, or else by the certificate of its connection. What was
found is remembered, and forgotten when the access file changes; calls that wait for long are then
checked again and ended. Every decision is made here, in ``caller`` and ``refusal``; rules.py says
what each RPC needs.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeAlias

from ddq.access.certificates import expire_time_s
from ddq.access.entries import AccessFileError, Entry, read_entries
from ddq.access.files import Signature, signature
from ddq.access.rules import Rule, Topics
from ddq.access.scopes import Scope, Scopes
from ddq.access.tokens import UNKNOWN, split_token
from ddq.config import Settings, StartupError
from ddq.errors import DdqError, PermissionDenied, Unauthenticated

log = logging.getLogger(__name__)

CHECK_INTERVAL_S = 0.25
"""How often the access file is looked at: a revocation is effective within a second."""
KNOWN_MAX_COUNT = 10_000
"""Tokens and certificates that are remembered; then all are forgotten, and verified again."""
HEADER_MAX_CHARS = 128
"""Longer headers with a token are verified each time; those of ddq have 64."""
NAMED_MAX_COUNT = 1_000
"""A request that names more topics counts as one about every topic. None may name so many, and a
message has room for two million, which would take seconds to compare."""
_NEVER_S = float("inf")
HEADER = "authorization"
_BEARER = "bearer "

_HOW = (
    "send a token as the metadata 'authorization: Bearer TOKEN' (ddq: --token-file or "
    "DDQ_TOKEN_FILE)"
)
_NEW = "ask the operator for a new one (ddq token create)"

_PROPERTIES = {
    "peer_dns": "dns",
    "peer_uri": "uri",
    "peer_email": "email",
    "peer_ip": "ip",
    "x509_common_name": "cn",
    "x509_subject": "subject",
}
"""What gRPC says of a verified certificate, and how entries name it."""
_CERTIFICATE = "x509_pem_cert"

Properties: TypeAlias = Mapping[str, Iterable[bytes]]


@dataclass(frozen=True, slots=True)
class Caller:
    """One that is known.

    Attributes:
        name: for messages and logs.
        scopes: what it may do.
        expires_s: seconds since 1970 until which it is known; None: no end.
        reading: which reading of the access file it is known by.
    """

    name: str
    scopes: Scopes
    expires_s: int | None = None
    reading: int = 0


_ANYONE = Caller("any client", Scopes([Scope.parse("*:all")]))


@dataclass(eq=False, slots=True)
class Waiting:
    """A call that may last for long.

    Attributes:
        task: handles it.
        refused: why it was ended; None: it was not.
    """

    task: asyncio.Task[Any]
    rule: Rule
    context: Any
    topics: Sequence[str] | None
    refused: DdqError | None = None


class AccessControl:
    """Decides for each call of a server.

    Args:
        path: the access file; None: every caller has every scope.
        client_certificates: reject calls once the certificate of their connection has expired.
            TLS checks that only during the handshake.

    Raises:
        StartupError: it cannot be used.
    """

    def __init__(self, path: Path | None, *, client_certificates: bool = False) -> None:
        self._path = path
        self._client_certificates = client_certificates
        self._entries: Mapping[str, Entry] = {}
        self._certificates: Mapping[str, Sequence[Entry]] = {}
        self._known: dict[str | bytes, Caller] = {}
        self._readings_count = 0
        self._waiting: set[Waiting] = set()
        self._next_end_s = _NEVER_S
        self._signature: Signature = ()
        if path is None:
            return
        self._signature = signature(path)
        try:
            self._take(read_entries(path))
        except AccessFileError as error:
            raise StartupError(str(error)) from None

    @classmethod
    def of(cls, settings: Settings) -> AccessControl | None:
        """Return None if the settings let every caller do everything.

        Raises:
            StartupError: the access file cannot be used.
        """
        if not settings.access_file and not settings.tls_client_ca:
            return None
        path = Path(settings.access_file) if settings.access_file else None
        return cls(path, client_certificates=bool(settings.tls_client_ca))

    # Deciding

    def caller(self, context: Any) -> Caller | Unauthenticated:
        """Who makes a call, or why it is refused before its request is read.

        Args:
            context: of gRPC, with the metadata and the verified certificate of the peer.
        """
        found: Caller | Unauthenticated = _ANYONE
        if self._path is not None:
            for key, value in context.invocation_metadata() or ():
                if key == HEADER:
                    found = self._by_header(value)
                    break
            else:
                found = self._by_certificate(context.auth_context())
        if not self._client_certificates or isinstance(found, DdqError):
            return found
        expires_s = _certificate_expiry_s(next(iter(context.auth_context()[_CERTIFICATE])))
        if time.time() >= expires_s:
            return Unauthenticated(
                "the client certificate of this connection has expired; renew it and reconnect"
            )
        expires_s = min(expires_s, found.expires_s or expires_s)
        return Caller(found.name, found.scopes, expires_s, found.reading)

    def still_knows(self, caller: Caller) -> bool:
        """Whether ``caller`` would give the same one now."""
        # The end is compared here and below, and not by a method: it is for each call.
        return caller.reading == self._readings_count and not (
            caller.expires_s is not None and time.time() >= caller.expires_s
        )

    def refusal(self, rule: Rule, caller: Caller, request: Any) -> PermissionDenied | None:
        """Why a request of a caller is refused; None: it is allowed."""
        if rule.action is None:
            return None
        return self._denied(rule, caller, rule.named(request))

    def refusal_of_header(self, rule: Rule, header: str | None) -> DdqError | None:
        """The same for a request over HTTP, which is about every topic."""
        caller = self._by_header(header)
        return caller if isinstance(caller, DdqError) else self._denied(rule, caller, None)

    def _denied(
        self, rule: Rule, caller: Caller, topics: Sequence[str] | None
    ) -> PermissionDenied | None:
        assert rule.action is not None
        if rule.topics is Topics.ALLOWED and any(
            rule.action in scope.actions for scope in caller.scopes.all
        ):
            return None
        if topics is None or len(topics) > NAMED_MAX_COUNT:
            if caller.scopes.allow_everywhere(rule.action):
                return None
            needed = Scope("*", frozenset({rule.action}))
        else:
            if caller.scopes.allow(rule.action, topics):
                return None
            missing = next(each for each in topics if not caller.scopes.allow(rule.action, [each]))
            needed = Scope(missing, frozenset({rule.action}))
        return PermissionDenied(
            f"{caller.name} needs the scope {needed} and has {caller.scopes}; ask the operator "
            "for a token with it (ddq token create --scope)",
            metadata={"needs": str(needed)},
        )

    def _by_header(self, header: str | bytes | None) -> Caller | Unauthenticated:
        # Those of this moment: the metrics are served in other threads, and what one has verified
        # must not be remembered beyond a change of the file.
        callers = self._known
        known = callers.get(header) if header is not None else None
        if known is None:
            if not isinstance(header, str) or header[: len(_BEARER)].lower() != _BEARER:
                return Unauthenticated(f"the call has no token; {_HOW}")
            found = self._verify(header[len(_BEARER) :].strip())
            if isinstance(found, DdqError):
                return found
            # With other spaces around it the same token would be remembered again and again.
            is_short = len(header) <= HEADER_MAX_CHARS
            known = _remember(callers, header, found) if is_short else found
        if known.expires_s is not None and time.time() >= known.expires_s:
            return Unauthenticated(f"the token of {known.name} has expired; {_NEW}")
        return known

    def _verify(self, token: str) -> Caller | Unauthenticated:
        parts = split_token(token)
        entry = self._entries.get(parts[0]) if parts is not None else None
        sealed = entry.sealed if entry is not None and entry.sealed is not None else UNKNOWN
        # Compared whether there is an entry or not, so that the time is the same.
        fits = sealed.fits(parts[1] if parts is not None else "")
        if not fits or entry is None:
            return Unauthenticated(f"the token is unknown or was revoked; {_NEW}")
        name = f"token {entry.id} ({entry.name})"
        return Caller(name, entry.scopes, entry.expires_s, self._readings_count)

    def _by_certificate(self, properties: Properties) -> Caller | Unauthenticated:
        pem = next(iter(properties.get(_CERTIFICATE, ())), None)
        if pem is None:
            return Unauthenticated(f"the call has no token; {_HOW}")
        known = self._known.get(pem)
        if known is None:
            names = [
                f"{kind}:{value.decode(errors='replace')}"
                for name, kind in _PROPERTIES.items()
                for value in properties.get(name, ())
            ]
            now_s = time.time()
            entries = [
                entry
                for name in names
                for entry in self._certificates.get(name, ())
                if not entry.has_expired(now_s)
            ]
            if not entries:
                return Unauthenticated(
                    "the access file has no entry for the client certificate "
                    f"({', '.join(names)}), and the call has no token; ask the operator to add an "
                    f"entry (ddq token create --certificate KIND:VALUE), or {_HOW}"
                )
            known = _remember(self._known, pem, _together(entries, self._readings_count))
        if known.expires_s is not None and time.time() >= known.expires_s:
            # Another of its entries may still hold.
            del self._known[pem]
            return self._by_certificate(properties)
        return known

    # Following the file

    async def follow(self) -> None:
        """Reads the access file again whenever it changes, until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            found = signature(self._path) if self._path is not None else ()
            changed = found != self._signature
            if changed:
                self._signature = found
                self._reload()
            if changed or time.time() >= self._next_end_s:
                self._check_waiting()

    def _reload(self) -> None:
        assert self._path is not None
        try:
            entries = read_entries(self._path)
        except AccessFileError as error:
            log.error(  # noqa: TRY400 - one line
                "%(error)s; the previously loaded entries of the access file stay in effect",
                {"error": error},
            )
            return
        self._take(entries)
        log.info(
            "reloaded the access file: %(entries_count)d entries",
            {"entries_count": len(entries)},
        )

    def _take(self, entries: Sequence[Entry]) -> None:
        certificates: dict[str, list[Entry]] = {}
        for entry in entries:
            if entry.certificate is not None:
                certificates.setdefault(entry.certificate, []).append(entry)
        self._entries = {entry.id: entry for entry in entries}
        self._certificates = certificates
        self._readings_count += 1
        self._known = {}
        self._note_next_end()

    def _note_next_end(self) -> None:
        now_s = time.time()
        ends = (entry.expires_s for entry in self._entries.values())
        self._next_end_s = min((e for e in ends if e is not None and e > now_s), default=_NEVER_S)

    def _note_expiry(self, caller: Caller | Unauthenticated) -> None:
        """Schedule a check of the waiting calls for when this caller expires."""
        expires_s = 0 if isinstance(caller, DdqError) else caller.expires_s
        if expires_s is not None:
            self._next_end_s = min(self._next_end_s, expires_s)

    # Calls that last

    @contextmanager
    def waiting(self, rule: Rule, context: Any, topics: Sequence[str] | None) -> Iterator[Waiting]:
        """The current task handles a call that is ended when its caller loses what it needs.

        Args:
            topics: those that it is about.
        """
        task = asyncio.current_task()
        assert task is not None
        call = Waiting(task, rule, context, topics)
        if self._client_certificates:
            self._note_expiry(self.caller(context))
        self._waiting.add(call)
        try:
            yield call
        finally:
            self._waiting.discard(call)

    def _check_waiting(self) -> None:
        self._note_next_end()
        for call in tuple(self._waiting):
            caller = self.caller(call.context)
            if isinstance(caller, DdqError):
                call.refused = caller
            elif call.rule.action is not None and call.topics is not None:
                call.refused = self._denied(call.rule, caller, call.topics)
            if call.refused is not None:
                self._waiting.discard(call)
                call.task.cancel()
            else:
                self._note_expiry(caller)


@functools.lru_cache(maxsize=KNOWN_MAX_COUNT)
def _certificate_expiry_s(pem: bytes) -> int:
    return int(expire_time_s(pem.decode()))


def _remember(callers: dict[str | bytes, Caller], key: str | bytes, caller: Caller) -> Caller:
    if len(callers) >= KNOWN_MAX_COUNT:
        callers.clear()
    callers[key] = caller
    return caller


def _together(entries: Sequence[Entry], reading: int) -> Caller:
    """One caller with the scopes of several entries."""
    ends = [entry.expires_s for entry in entries if entry.expires_s is not None]
    return Caller(
        f"certificate {entries[0].certificate} ({entries[0].name})",
        Scopes(scope for entry in entries for scope in entry.scopes.all),
        min(ends, default=None),
        reading,
    )
