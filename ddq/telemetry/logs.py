"""The log of a process: one event a line, as text or as JSON, by structlog.

Modules log with `logging`, with named arguments: ``log.info("%(node)s answers", {"node": node})``.
The names are fields of the event, beside the request and the trace in which it was logged.
Passwords and tokens are masked, whatever a message has in it.
"""

from __future__ import annotations

import contextlib
import logging
import re
import sys
import traceback
import uuid
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, TextIO

from ddq import tracing
from ddq.base.visible import replace_hidden

MASK = "********"
_SECRETS = (
    # scheme://user:password@host, with or without the user.
    (re.compile(r"(?<=://)([^\s/:@]*):[^\s/@]+(?=@)"), rf"\1:{MASK}"),
    (re.compile(r"(?i)\b(bearer) +[^\s\"',;]+"), rf"\1 {MASK}"),
    (re.compile(r"(?i)\b((?:\w*_)?(?:password|token|secret))(=|: ?)[^\s&\"',;]+"), rf"\1\2{MASK}"),
)
TEXT_MAX_CHARS = 32_768
"""Longest text in a line. Clients can have some logged, such as a topic that they may not use."""
_PLAIN = (str, int, float, bool, type(None))


@dataclass(slots=True, eq=False, repr=False)
class Request:
    """The RPC that runs now, for the lines that are logged meanwhile. A stream has no message."""

    method: str
    message: Any = None
    _fields: Mapping[str, str] | None = None

    def fields(self) -> Mapping[str, str]:
        """Return the method, the topic if any, and the given or a generated request_id."""
        if self._fields is None:
            request_id = getattr(self.message, "request_id", "") or uuid.uuid4().hex
            topic = getattr(self.message, "topic", "")
            self._fields = {"rpc": self.method, "request_id": request_id} | (
                {"topic": topic} if isinstance(topic, str) and topic else {}
            )
        return self._fields


request: ContextVar[Request | None] = ContextVar("request", default=None)
"""The request that runs now."""


def configure(
    level: str, form: str, *, process: int | None = None, stream: TextIO | None = None
) -> None:
    """Send this process's log to stderr.

    Args:
        level: "debug", "info", "warning" or "error".
        form: "console" or "json".
        process: the number of this process among those of one parent.
        stream: in place of stderr.
    """
    import structlog  # noqa: PLC0415 - a command that logs nothing need not load it

    def number(_: object, __: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
        if process is not None:
            event["process"] = process
        return event

    formatter = structlog.stdlib.ProcessorFormatter(
        pass_foreign_args=True,
        foreign_pre_chain=[
            structlog.stdlib.add_logger_name,
            structlog.stdlib.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            number,
            add_fields,
            structlog.processors.format_exc_info,
            mask_secrets,
            cut_texts,
        ],
        processors=[
            structlog.stdlib.ProcessorFormatter.remove_processors_meta,
            structlog.processors.JSONRenderer() if form == "json" else console_line,
        ],
    )
    handler = logging.StreamHandler(stream or sys.stderr)
    handler.setFormatter(formatter)
    logging.basicConfig(level=level.upper(), handlers=[handler])


def add_fallback(form: str) -> None:
    """Print the warnings that no other handler takes to stderr, unless the root has a handler.

    Args:
        form: the format string of a line.
    """
    fallback = logging.StreamHandler(sys.stderr)

    def is_untaken(record: logging.LogRecord) -> bool:
        logger: logging.Logger | None = logging.getLogger(record.name)
        while logger is not None:
            if any(each is not fallback and _takes(each, record) for each in logger.handlers):
                return False
            logger = logger.parent
        return True

    fallback.addFilter(_is_wanted)
    fallback.addFilter(is_untaken)
    fallback.setFormatter(_EscapingFormatter(form))
    logging.basicConfig(level="WARNING", handlers=[fallback])


def _is_wanted(record: logging.LogRecord) -> bool:
    # By default this logger inherits the level INFO from Django, and logs twice for each task.
    is_routine = record.name == "django.tasks" and record.levelno < logging.WARNING
    return not is_routine or logging.getLogger(record.name).level != logging.NOTSET


class _EscapingFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return within_one_event(super().format(record))


def escaping_logger(name: str) -> logging.Logger:
    """Return a logger whose records cannot forge lines or control a terminal, with any handler.

    It is for code that runs in an application, whose log ddq does not configure.
    """
    logger = logging.getLogger(name)
    logger.addFilter(_escape_record)
    return logger


def once(warn: Callable[..., None]) -> Callable[..., None]:
    """Return a function that calls `warn` only the first time that it gets the same arguments.

    Unlike ``functools.cache``, it also skips the calls of other threads during the first call.
    """
    claims: dict[tuple[str, ...], object] = {}

    def warn_once(*arguments: str) -> None:
        claim = object()
        # Atomic without a lock, which a forked child could inherit while it is held.
        if claims.setdefault(arguments, claim) is claim:
            warn(*arguments)

    return warn_once


def _escape_record(record: logging.LogRecord) -> bool:
    # A filter's error would reach the code that logs. The handler reports a broken argument.
    with contextlib.suppress(Exception):
        if record.exc_info and (error := record.exc_info[1]) is not None:
            report = traceback.TracebackException.from_exception(error, lookup_lines=False)
            # Only if needed: with exc_text, a formatter skips its own formatException.
            if not _is_plain(report):
                record.exc_text = within_one_event("".join(report.format()).rstrip("\n"))
        if isinstance(record.args, Mapping) and not record.getMessage().isprintable():
            record.args = {
                name: value if str(value).isprintable() else within_one_event(str(value))
                for name, value in record.args.items()
            }
    return True


def _is_plain(report: traceback.TracebackException) -> bool:
    """Return whether each exception of a traceback has one printable line and no notes."""
    reports = [report]
    for each in reports:
        if not "".join(each.format_exception_only()).removesuffix("\n").isprintable():
            return False
        reports += filter(None, (each.__cause__, each.__context__, *(each.exceptions or ())))
    return True


def _takes(handler: logging.Handler, record: logging.LogRecord) -> bool:
    if isinstance(handler, logging.NullHandler):  # many libraries add one to their logger
        return False
    return record.levelno >= handler.level and bool(handler.filter(record))


@contextlib.contextmanager
def keeping_loggers() -> Iterator[None]:
    """Keep the existing loggers enabled although the block configures logging.

    ``dictConfig`` disables them by default. An application expects that to affect nothing, because
    it is usually configured before its libraries are imported.
    """
    enabled = [logger for logger in _loggers() if not logger.disabled]
    try:
        yield
    finally:
        for logger in enabled:
            logger.disabled = False


def enable_own_loggers() -> None:
    """Undo Django's ``disable_existing_loggers`` if ddq was imported before ``django.setup()``."""
    for logger in _loggers():
        if logger.name.partition(".")[0] == "ddq":
            logger.disabled = False


def _loggers() -> list[logging.Logger]:
    known = list(logging.root.manager.loggerDict.values())
    return [logger for logger in known if isinstance(logger, logging.Logger)]


# Processors --------------------------------------------------------------------------------------


def add_fields(_: object, __: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Add the named arguments, the request and the trace to an event."""
    named = event.pop("positional_args", None)
    found: dict[str, Any] = {}
    if isinstance(named, Mapping):
        found |= {name: _plain(value) for name, value in named.items()}
    running = request.get()
    if running is not None:
        found = {**running.fields(), **found}
    if tracing.current is not None:
        found |= tracing.current.ids()
    for name, value in found.items():
        event.setdefault(name, value)
    return event


def mask_secrets(_: object, __: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Mask passwords in URLs, bearer tokens, and fields named password, token or secret."""
    for name, value in event.items():
        if isinstance(value, str):
            event[name] = masked(value)
    return event


def cut_texts(_: object, __: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Truncate texts to TEXT_MAX_CHARS, so that a client cannot fill the disk."""
    for name, value in event.items():
        if isinstance(value, str) and len(value) > TEXT_MAX_CHARS:
            event[name] = f"{value[:TEXT_MAX_CHARS]}…"
    return event


def masked(text: str) -> str:
    """Return a text without what looks like a secret."""
    for pattern, instead in _SECRETS:
        text = pattern.sub(instead, text)
    return text


def console_line(_: object, __: str, event: MutableMapping[str, Any]) -> str:
    """Return one line for people; the fields that its text has already are left out.

    Where the text has several lines, all but the first are indented.
    """
    number = f" process {event['process']}" if "process" in event else ""
    shown = " ".join(
        f"{name}={event[name]}"
        for name in ("rpc", "request_id", "trace_id", "span_id")
        if name in event
    )
    where = f"{event['timestamp']} {event['level'].upper()}{number} {event['logger']}"
    line = f"{where}: {event['event']}"
    trace = f"\n{event['exception']}" if event.get("exception") else ""
    return within_one_event(line + (f" [{shown}]" if shown else "") + trace)


def within_one_event(text: str) -> str:
    """Escape text that could pass for another event or control a terminal."""
    if text.isprintable():
        return text
    visible = replace_hidden(text, lambda char: char.encode("unicode_escape").decode(), kept="\n\t")
    return re.sub(r"\n(?=\S)", "\n  ", visible)


def _plain(value: Any) -> Any:
    return value if isinstance(value, _PLAIN) else str(value)
