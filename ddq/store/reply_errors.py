"""Parses and classifies the store's error replies, alike with every version of redis-py."""

from __future__ import annotations

from redis import exceptions
from redis.asyncio.connection import DefaultParser

# redis-py 5 recognizes these only in its own Cluster client.
_CLUSTER_ERRORS: dict[str, type[exceptions.ResponseError]] = {
    "ASK": exceptions.AskError,
    "CLUSTERDOWN": exceptions.ClusterDownError,
    "CROSSSLOT": exceptions.ClusterCrossSlotError,
    "MASTERDOWN": exceptions.MasterDownError,
    "MOVED": exceptions.MovedError,
    "TRYAGAIN": exceptions.TryAgainError,
}
_CODES: dict[type[object], str] = {
    **{kind: code for code, kind in _CLUSTER_ERRORS.items()},
    exceptions.BusyLoadingError: "LOADING",
    exceptions.ExecAbortError: "EXECABORT",
    exceptions.NoPermissionError: "NOPERM",
    exceptions.NoScriptError: "NOSCRIPT",
    exceptions.OutOfMemoryError: "OOM",
    exceptions.ReadOnlyError: "READONLY",
}
"""The classes for which redis-py removes the code from the message."""


def parse_error(reply: str) -> Exception:
    """Return the exception for the text of an error reply."""
    code, _, message = reply.partition(" ")
    if code in _CLUSTER_ERRORS:
        return _CLUSTER_ERRORS[code](message)
    error: Exception = DefaultParser.parse_error(reply)  # type: ignore[no-untyped-call]
    # Recent versions of redis-py set this themselves.
    vars(error)["status_code"] = code
    return error


def error_code(reply: object) -> str:
    """Return the code of an error reply, such as "BUSY" or "ERR"; empty for any other reply.

    Do not search an error's text instead. It may lack the code, and it may quote a key.
    """
    if not isinstance(reply, exceptions.RedisError):
        return ""
    if code := getattr(reply, "status_code", None) or _CODES.get(type(reply)):
        return code
    if not isinstance(reply, exceptions.ResponseError):
        return ""
    word = str(reply).partition(" ")[0]
    return word if word.isalpha() and word.isupper() else "ERR"


def is_unknown_command(reply: object) -> bool:
    """Return whether the server lacks or has renamed the command. The code is only ERR."""
    return error_code(reply) == "ERR" and str(reply).lower().startswith(
        ("unknown command", "unknown subcommand")
    )


def is_blocked(reply: object) -> bool:
    """Return whether the server lacks the command, or its ACL denies the command."""
    return error_code(reply) == "NOPERM" or is_unknown_command(reply)
