"""The folder that a run leaves behind, by name."""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass
from pathlib import Path

import msgspec

from chaos.history.operations import (
    Counts,
    State,
    Value,
)
from chaos.history.reader import BadHistoryError

_LOG_FOLDERS = ("", "ddq/", "store/")
_LOGS_OF_TOOLS = frozenset({"toxiproxy.log", "endpoint.log", "waits.log"})


class FinalTopic(Value):
    """A topic after the drain.

    Attributes:
        shards: what each shard counts.
        held: the tasks that are still there: state → id → incarnation.
        trimmed: how many entries the journal of each shard has dropped; None: not known.
        slots: the slots and waiting tasks in the key index; None: not inspected.
    """

    shards: list[Counts]
    held: dict[State, dict[str, int]] = msgspec.field(default_factory=dict)
    trimmed: list[int] | None = None
    slots: list[str] | None = None


class Loss(Value):
    """What ddq did when its store lost confirmed writes on purpose, after the run.

    Attributes:
        topics: each had one write confirmed by one server; the next three lists have this order.
        replies: to that server's next write after the loss: ``ok`` or an error's reason.
        lookups: the same for a query of the confirmed task, once the loss was accepted.
        resumed: the same for a write, once the loss was accepted.
        saved, restored: the tasks of a topic before its backup, and after its restore.
        failures: of the operator's commands and requests.
    """

    topics: list[str]
    replies: list[str]
    saved: list[str]
    lookups: list[str] = msgspec.field(default_factory=list)
    resumed: list[str] = msgspec.field(default_factory=list)
    restored: list[str] | None = None
    failures: list[str] = msgspec.field(default_factory=list)


class Final(Value):
    """What is left when everything has healed and workers have retrieved until there was nothing.

    Attributes:
        drained: False: the drain did not finish; G2 and G11 stay UNKNOWN.
        differing: keys that some node of the store holds in another form; None: not known.
        loss: None: the run destroyed no data afterwards.
        damaged_slots: each damage that the run did to a slot's task afterwards → whether ddq freed
            the slot.
    """

    topics: dict[str, FinalTopic]
    drained: bool = True
    differing: list[str] | None = None
    loss: Loss | None = None
    damaged_slots: dict[str, bool] = msgspec.field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Run:
    """One run's folder."""

    folder: Path

    @property
    def history(self) -> Path:
        """What the clients saw, and the faults; see chaos/history/reader.py."""
        return self.folder / "history.jsonl"

    @property
    def application(self) -> Path:
        """What the end-to-end application saw; see chaos/history/application.py."""
        return self.folder / "application.jsonl"

    @property
    def design(self) -> Path:
        """What the seed drew for a generated application; see chaos/application/generator."""
        return self.folder / "application.json"

    @property
    def clients_log(self) -> Path:
        """Warnings of the clients of the run."""
        return self.folder / "clients.log"

    @property
    def log_times(self) -> Path:
        """When each log grew; see chaos/history/logs.py."""
        return self.folder / "log-times.jsonl"

    def log_sizes(self) -> dict[str, int]:
        """Return the size of each log by its relative path, except for the harness's tools."""
        sizes = {}
        for folder in _LOG_FOLDERS:
            with contextlib.suppress(FileNotFoundError), os.scandir(self.folder / folder) as files:
                for file in files:
                    if file.name.endswith(".log") and file.name not in _LOGS_OF_TOOLS:
                        sizes[folder + file.name] = file.stat().st_size
        return sizes

    @property
    def journal(self) -> Path:
        """What the surviving store did; see chaos/history/journal.py."""
        return self.folder / "journal.jsonl"

    @property
    def limited_journal(self) -> Path:
        """The journal of the application's topics with delivery limits, if it has any."""
        return self.folder / "limited-journal.jsonl"

    @property
    def waits(self) -> Path:
        """How long processes waited for a processor; see chaos/history/waits.py."""
        return self.folder / "waits.jsonl"

    @property
    def replies(self) -> Path:
        """The lost replies and the sent leases; see chaos/history/replies.py."""
        return self.folder / "ddq" / "replies.jsonl"

    @property
    def final(self) -> Path:
        """What was left after the drain."""
        return self.folder / "final.json"

    @property
    def problems(self) -> Path:
        """What went wrong with the run itself; a run that did not end has no such file."""
        return self.folder / "problems.json"

    @property
    def schedule(self) -> Path:
        """Seed, faults with their times, coverage gates, and the command that replays it."""
        return self.folder / "schedule.json"

    @property
    def results(self) -> Path:
        """The verdict, for programs."""
        return self.folder / "results.json"

    @property
    def report(self) -> Path:
        """The verdict, for people."""
        return self.folder / "report.html"

    def read_final(self) -> Final | None:
        """None if the run did not come so far.

        Raises:
            BadHistoryError: the file is there and cannot be read.
        """
        if not self.final.exists():
            return None
        try:
            return msgspec.json.decode(self.final.read_bytes(), type=Final)
        except (OSError, msgspec.DecodeError) as error:
            raise BadHistoryError(f"{self.final.name}: {error}") from None

    def read_problems(self) -> list[str]:
        """What went wrong with the run itself; each makes its verdict UNKNOWN at best.

        Raises:
            BadHistoryError: the file is there and cannot be read.
        """
        if not self.problems.exists():
            return [f"{self.problems.name} is missing: the run was not brought to its end"]
        try:
            return msgspec.json.decode(self.problems.read_bytes(), type=list[str])
        except (OSError, msgspec.DecodeError) as error:
            raise BadHistoryError(f"{self.problems.name}: {error}") from None

    def write_problems(self, problems: list[str]) -> None:
        """Leaves what went wrong with the run itself."""
        self.problems.write_bytes(msgspec.json.format(msgspec.json.encode(problems)) + b"\n")

    def write_final(self, final: Final) -> None:
        """Leaves what the drain found."""
        self.final.write_bytes(msgspec.json.encode(final))


__all__ = ["Final", "FinalTopic", "Loss", "Run"]
