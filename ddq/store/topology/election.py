"""Decides from the Sentinels' votes whether an election to replace a master may be in progress.

To run a failover, the Sentinels elect one of themselves as leader, which needs the votes of a
majority. Elections are numbered by *epoch*. Each Sentinel keeps on disk the newest epoch in which
it voted, and the epoch of the failover that promoted the current master.

So if a majority of the Sentinels has cast no vote newer than the master's epoch, no leader exists
that could still replace the master. And a Sentinel that does not consider the master down starts no
election. A newer vote belongs to an election that is in progress, was aborted, or has finished
behind a network partition. Only its leader knows which.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from ddq.store.topology.node import Node

QUESTION_COMMAND = "IS-MASTER-DOWN-BY-ADDR"
QUESTION_EPOCH = 0
"""The epoch sent in the query. With 0, the Sentinel reports its vote but casts no new vote."""
QUESTION_NAME = "ddq"
"""The candidate sent in the query. Any name works except ``*``, for which no vote is reported."""


@dataclass(frozen=True, slots=True)
class ElectionAnswer:
    """The Sentinels' combined response to the query whether an election is in progress.

    Attributes:
        pending: the reason why an election to replace the master may be in progress; empty if the
            Sentinels that responded know of none.
        complete: whether every known Sentinel responded. An unreachable Sentinel may have started
            an election that the others do not know of.
        missing: maps the name of each Sentinel that did not respond to the reason.
    """

    pending: str = ""
    complete: bool = True
    missing: Mapping[str, str] = field(default_factory=dict)


NO_ELECTIONS = ElectionAnswer()
"""The response for a store without Sentinels: no election is in progress."""


class Vote(NamedTuple):
    """The vote of one Sentinel in one epoch.

    Attributes:
        voter: the Sentinel's run id.
        candidate: the run id of the Sentinel that it voted for; empty if the voter has restarted
            since, because only the epoch is kept on disk.
    """

    voter: bytes
    epoch: int
    candidate: bytes


@dataclass(frozen=True, slots=True)
class Ballot:
    """One Sentinel's response to the query about elections.

    Attributes:
        run_id: the Sentinel's run id.
        sentinel: the Sentinel's address, for messages.
        master: the node that the Sentinel reports as master.
        config_epoch: the epoch of the failover that promoted that node.
        vote_epoch: the newest epoch in which the Sentinel voted for a leader; 0 if it never voted.
        down: whether the Sentinel considers the queried node down.
        leads: whether the Sentinel is running a failover itself.
        known_count: the number of Sentinels that it knows, including itself.
        candidate: see Vote.
        fresh: whether the vote may have been cast after the other Sentinels responded. If so, their
            responses do not prove that its election is over.
    """

    run_id: bytes
    sentinel: str
    master: Node
    config_epoch: int
    vote_epoch: int
    down: bool
    leads: bool
    known_count: int
    candidate: bytes = b""
    fresh: bool = False

    @property
    def vote(self) -> Vote:
        """Return the Sentinel's newest vote."""
        return Vote(self.run_id, self.vote_epoch, self.candidate)


class Elections:
    """Evaluates the Sentinels' responses, and remembers the votes of aborted elections."""

    def __init__(self) -> None:
        self._aborted: set[Vote] = set()

    @property
    def aborted(self) -> frozenset[Vote]:
        """Return the votes of aborted elections. Their voters' older votes are harmless too."""
        return frozenset(self._aborted)

    def adopt(self, aborted: Iterable[Vote]) -> None:
        """Add the aborted votes that another process has found."""
        self._aborted.update(aborted)

    def is_open(self, ballot: Ballot, epoch: int) -> bool:
        """Return whether a vote is newer than the master's epoch, and not known to be aborted."""
        # Match the exact vote, not just any earlier epoch: a Sentinel that has a fixed id and loses
        # its state file uses the same epochs again.
        return ballot.vote_epoch > epoch and not any(
            (vote.voter, vote.epoch) == (ballot.run_id, ballot.vote_epoch)
            and ballot.candidate in {b"", vote.candidate}
            for vote in self._aborted
        )

    def read(self, node: Node, ballots: Sequence[Ballot], seeds_count: int) -> ElectionAnswer:
        """Combine the Sentinels' responses, and return whether an election may be in progress.

        Args:
            node: the master that is in use.
            ballots: the responses, at most one per Sentinel.
            seeds_count: the number of Sentinels in the store's URL. The Sentinels may know of more.
        """
        known_count = max([seeds_count, *(each.known_count for each in ballots)])
        complete = len(ballots) == known_count
        if len(ballots) <= known_count // 2:
            return ElectionAnswer(
                f"{len(ballots)} of {known_count} Sentinels answer, and a majority is needed "
                "to rule out a failover",
                complete,
            )
        naming = [each.config_epoch for each in ballots if each.master == node]
        epoch = max(naming, default=-1)
        for each in ballots:
            if each.master != node and each.config_epoch >= epoch:
                return ElectionAnswer(
                    f"Sentinel {each.sentinel} names {each.master} as master since epoch "
                    f"{each.config_epoch}",
                    complete,
                )
        if doubting := next((each for each in ballots if each.down), None):
            return ElectionAnswer(
                f"Sentinel {doubting.sentinel} considers the master down", complete
            )
        self._forget_obsolete([each for each in ballots if each.master == node])
        newer = [each for each in ballots if self.is_open(each, epoch)]
        if not newer:
            return ElectionAnswer("", complete)
        if leader := next((each for each in ballots if each.leads), None):
            return ElectionAnswer(f"Sentinel {leader.sentinel} is running a failover", complete)
        if voter := next((each for each in newer if each.fresh), None):
            return ElectionAnswer(f"Sentinel {voter.sentinel} has just voted", complete)
        # None of the responding Sentinels is running a failover, so any election that one of them
        # won was aborted. A new election would use a new epoch, and starts only if the master goes
        # silent again.
        answering = {each.run_id for each in ballots}
        for each in newer:
            if complete or (each.candidate in answering and self._hides_no_vote(each, epoch)):
                self._aborted = {vote for vote in self._aborted if vote.voter != each.run_id}
                self._aborted.add(each.vote)
        newer = [each for each in newer if self.is_open(each, epoch)]
        if not newer:
            return ElectionAnswer("", complete)
        newest = max(newer, key=lambda each: each.vote_epoch)
        return ElectionAnswer(
            f"Sentinel {newest.sentinel} voted in epoch {newest.vote_epoch}, but the "
            f"master dates from epoch {epoch}: {known_count - len(ballots)} of "
            f"{known_count} Sentinels do not answer, and they may have completed a "
            "failover; bring them back, or force a newer failover: CLIENT PAUSE 15000 WRITE on "
            "the master, and once its ROLE shows equal offsets, SENTINEL FAILOVER <master>",
            complete,
        )

    def _hides_no_vote(self, ballot: Ballot, epoch: int) -> bool:
        """Return whether the Sentinel's newest vote cannot be hiding an earlier open vote.

        A Sentinel reports only its newest vote. An earlier vote may have elected a leader that is
        unreachable now. That is ruled out if the preceding epoch is the master's own, or belongs to
        a vote that is known to be aborted.
        """
        cleared = (vote.epoch for vote in self._aborted if vote.voter == ballot.run_id)
        return ballot.vote_epoch - 1 in {epoch, *cleared}

    def _forget_obsolete(self, ballots: Sequence[Ballot]) -> None:
        """Forget votes that are no newer than the master, or that their Sentinel has lost."""
        for each in ballots:
            self._aborted = {
                vote
                for vote in self._aborted
                if vote.voter != each.run_id or each.config_epoch < vote.epoch <= each.vote_epoch
            }


def read_vote(reply: Sequence[object]) -> tuple[bool, int]:
    """Return whether a Sentinel considers the node down, and the epoch of its newest vote.

    The epoch is valid even if the reply names no leader: a restarted Sentinel remembers only the
    epoch of its vote.

    Raises:
        ValueError, TypeError: the reply cannot be parsed.
    """
    down, _, epoch = reply
    if not isinstance(epoch, int):
        raise TypeError(f"the Sentinel replied with the non-integer epoch {epoch!r}")
    return bool(down), epoch
