"""The replies that ddq's processes lost on purpose, and the leases that its servers sent.

chaos/systems/ddq/replies.py writes ``replies.jsonl``.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from chaos.history.reader import decoded_lines


class Lost(msgspec.Struct, tag=str.lower):
    """A reply that was dropped after its request had taken effect.

    Attributes:
        at_ms: the wall clock of the process.
        name: of the RPC or the script.
        ids: the task ids in the request of an RPC.
    """

    at_ms: int
    name: str
    ids: list[str] = []


class Sent(msgspec.Struct, tag=str.lower, frozen=True):
    """A lease that a server sent, whether or not a client received it."""

    topic: str
    id: str
    revision: int


class Replies(msgspec.Struct):
    """The log of all processes of a run."""

    lost: list[Lost]
    sent: set[Sent]


_LINE: msgspec.json.Decoder[Lost | Sent] = msgspec.json.Decoder(Lost | Sent)


def read_replies(path: Path) -> Replies | None:
    """Read the log; None if the run's processes wrote none.

    Raises:
        BadHistoryError: a line is malformed.
    """
    if not path.exists():
        return None
    lines = [line for _, line in decoded_lines(path, _LINE, [])]
    return Replies(
        [line for line in lines if isinstance(line, Lost)],
        {line for line in lines if isinstance(line, Sent)},
    )
