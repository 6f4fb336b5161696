"""The *timing rule*: decides when a write is confirmed, in a store without terms.

A *barrier* is the pair of commands WAIT and ROLE, sent after a batch of scripts on the same
connection. WAIT counts the replicas that have the connection's writes, and ROLE lists the attached
replicas. The successive barriers of one connection form a *chain*. This module uses no clock and no
connection: ChainSender passes in each barrier's result and acts on the decision.

WAIT counts the replicas of *this node*. It cannot tell whether the Sentinels still consider this
node the master: Sentinel promotes one replica, and detaches the other replica from the old master
only 0.5 to 0.9 s later. An old master that resumes in between still has a replica, and thus a
majority of two out of three, but every write that it acknowledges is lost. So a majority is enough
only while no failover can be in progress (ADR 012, ADR 018). Four rules ensure that:

- *window*: the chain breaks if the time from sending one barrier to the reply to the next exceeds
  the window. The window is shorter than *down-after*, the silence after which a Sentinel considers
  a master down. So a master that was cut off or paused long enough to be replaced breaks the chain.
- *set*: the chain breaks if a replica has detached, as a replica does when it is promoted.
- *settling*: after a break, and on a new connection, every replica must confirm each write, so that
  whichever replica is promoted has it. This lasts for the *settling time*, which is long enough for
  a failover in progress to detach the remaining replicas.
- *election*: after the settling time, the Sentinels must report that none of them was voted
  failover leader in an *epoch* (Sentinel's election number) newer than the master's. An election
  can go on after the master is back, for as long as its leader or the selected replica is cut off
  or paused.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from ddq.store.barrier import Answer, DataNodes
from ddq.store.topology.election import ElectionAnswer
from ddq.task import Durability

SENTINEL_INFO_PERIOD_S = 1.0
"""How often a Sentinel sends INFO to its nodes during a failover.

It learns from INFO that a replica has been promoted, and reconfigures the other replicas at its
next tick. It pings at the same interval, so it may still consider a master down for this long after
the master is back.
"""
SENTINEL_TICK_S = 0.1
SENTINEL_ELECTION_S = 5.0 + 10.0 + 1.0
"""How long after a master is back an isolated Sentinel may still run for failover leader.

Another Sentinel's report that the master is down stays valid for 5 s. The candidate then waits for
votes until its election timeout of 10 s, and adds a random delay of up to 1 s.
"""
WINDOW_SHARE = 0.5
"""The window as a fraction of down-after.

The remainder is a margin: a Sentinel measures the silence from its last successful ping, which was
shortly before the master was cut off.
"""
SETTLE_MARGIN = 1.5


@dataclass(frozen=True, slots=True)
class Timing:
    """The time limits of a chain of barriers.

    Attributes:
        window_s: the longest time from sending one barrier to the reply to the next that does not
            break the chain.
        settle_s: for this long after a break, every replica must confirm each write.
        down_after_s: how long the master must be silent before a Sentinel starts an election.
        election_s: for this long after such a silence, an unreachable Sentinel may be running an
            election that the other Sentinels do not know of.
    """

    window_s: float
    settle_s: float
    down_after_s: float
    election_s: float

    @staticmethod
    def of(down_after_s: float) -> Timing:
        """Derive the limits from the time after which the store considers a silent master down."""
        settle_s = SETTLE_MARGIN * (SENTINEL_INFO_PERIOD_S + 2 * SENTINEL_TICK_S)
        return Timing(
            WINDOW_SHARE * down_after_s, settle_s, down_after_s, settle_s + SENTINEL_ELECTION_S
        )


@dataclass(frozen=True, slots=True)
class Policy:
    """The rules by which one store connection confirms writes.

    Attributes:
        replaceable: whether Sentinels or a Cluster may replace the master.
    """

    mode: Durability
    fsync: bool
    nodes: DataNodes
    timing: Timing
    replaceable: bool = False

    @property
    def waits(self) -> bool:
        """Return whether the connection sends barriers at all.

        A replaceable master gets barriers even if no replicas are configured. ROLE then reveals an
        unexpected replica, which could be promoted without the confirmed writes.
        """
        return self.mode is not Durability.FAST and (
            self.nodes.replicas_count > 0 or self.fsync or self.replaceable
        )

    @property
    def chained(self) -> bool:
        """Return whether a majority, rather than all replicas, may confirm writes."""
        nodes = self.nodes
        return (
            self.mode is Durability.QUORUM and nodes.majority_replicas_count < nodes.replicas_count
        )


@dataclass(slots=True)
class Chain:
    """Tracks the barriers of one connection, and decides whether a majority is enough.

    Attributes:
        policy: the durability, data nodes and time limits.
        trusted_s: the last time at which the node was known to be the master, in event loop time.
            This is when the last barrier that a majority confirmed was sent, on this connection or
            the previous one, or else when another node was last reported as the master.
        broken_because: why every replica must confirm for now; empty once the chain has settled.
        elections_over_s: until this event loop time, an unreachable Sentinel may be running an
            election because the master was silent earlier. The next connection inherits the value.
    """

    policy: Policy
    trusted_s: float = float("-inf")
    broken_because: str = "the connection is new, and a failover is not ruled out yet"
    elections_over_s: float = float("-inf")
    _settled_s: float | None = field(default=None)
    """When the settling time ends; None until a majority confirms a barrier after the break."""
    _quiet: bool = field(default=False)
    _last: Answer | None = field(default=None)

    @property
    def lacks_replica(self) -> bool:
        """Return whether a configured replica was missing from the last barrier's result."""
        replicas_count = self.policy.nodes.replicas_count
        return self._last is not None and len(self._last.attached) < replicas_count

    @property
    def has_unexpected_replica(self) -> bool:
        """Return whether the last barrier found a replica beyond the configured data nodes."""
        nodes, attached = self.policy.nodes, self._last.attached if self._last else frozenset()
        return len(attached) > nodes.replicas_count or bool(nodes.unconfigured(attached))

    @property
    def settled_s(self) -> float | None:
        """Return the event loop time at which settling ends; None if it has not started."""
        return self._settled_s

    def wanted_count(self, now_s: float) -> int:
        """Return the number of replicas to pass to the next barrier's WAIT.

        The number only affects how long WAIT blocks. ``judge`` uses the count that WAIT returns.
        """
        nodes = self.policy.nodes
        attached_count = 0 if self._last is None else len(self._last.attached)
        if nodes.has_extra(attached_count):
            return attached_count
        # If a replica is detached, a WAIT for all replicas would always time out.
        may_reach_all = not self.policy.chained or attached_count >= nodes.replicas_count
        if may_reach_all and self.wants_all(now_s):
            return nodes.replicas_count
        return nodes.majority_replicas_count

    def wants_all(self, now_s: float) -> bool:
        """Return whether the next barrier may need every replica, not just a majority."""
        if not self.policy.chained or self._last is None:
            return True
        if self.broken_because and not self._quiet:
            return True
        # After an idle period the reply may arrive outside the window, which breaks the chain.
        return now_s - self._last.sent_s > self.policy.timing.window_s / 2

    def wants_elections(self, now_s: float) -> bool:
        """Return whether the settling time is over, and the Sentinels must now be queried."""
        return (
            self.policy.chained
            and bool(self.broken_because)
            and not self._quiet
            and self._settled_s is not None
            and now_s >= self._settled_s
        )

    def hear(self, asked_s: float, answer: ElectionAnswer) -> None:
        """Record the Sentinels' response to the query for elections.

        Args:
            asked_s: when the query was sent, in event loop time. The response is ignored if that
                was before the settling time ended, because an election may have started since.
        """
        if self._settled_s is None or asked_s < self._settled_s:
            return
        if answer.pending:
            self.broken_because = answer.pending
        elif not answer.complete and asked_s < self.elections_over_s:
            self.broken_because = (
                "the master was silent for long enough to be replaced, and an unreachable "
                "Sentinel may have begun an election"
            )
        else:
            self._quiet = True
            if answer.complete:
                # No Sentinel is running an election, and none starts one until the master goes
                # silent again.
                self.elections_over_s = float("-inf")

    def judge(self, answer: Answer) -> bool:
        """Record a barrier's result, and return whether it confirms all writes sent before it."""
        nodes = self.policy.nodes
        if nodes.has_extra(len(answer.attached)):
            return self._judge_with_extra(answer)
        unknown = nodes.unconfigured(answer.attached)
        if unknown or len(answer.attached) > nodes.replicas_count:
            # WAIT returns only a count. While an unknown replica is attached, any of the counted
            # confirmations may have come from that replica.
            found = ", ".join(sorted(f"{host}:{port}" for host, port in unknown)) or (
                f"{len(answer.attached)} replicas instead of {nodes.replicas_count}"
            )
            self._break(
                f"a replica is attached that is not a configured data node: {found} (detach it, or "
                "correct --data-nodes)"
                if nodes.replicas_count
                else f"the master has {len(answer.attached)} replicas, and data_nodes is not set"
            )
            self._last = answer
            return False
        has_majority = answer.acked_count >= nodes.majority_replicas_count
        reason = self._break_reason(answer, has_majority=has_majority)
        if reason:
            self._break(reason)
        if has_majority:
            self._confirm(answer)
        self._last = answer
        if answer.acked_count >= nodes.replicas_count:
            return True
        return self.policy.chained and has_majority and not self.broken_because

    def _judge_with_extra(self, answer: Answer) -> bool:
        """Require confirmation by every attached replica, since any of them may be promoted."""
        attached_count = len(answer.attached)
        self._break(
            f"{attached_count} replicas instead of {self.policy.nodes.replicas_count} are attached"
        )
        self._last = answer
        if answer.acked_count < attached_count:
            return False
        self._note_silence(answer)
        self.trusted_s = max(self.trusted_s, answer.sent_s)
        return True

    def _note_silence(self, answer: Answer) -> None:
        """Set ``elections_over_s`` if the master was silent long enough to trigger an election."""
        timing = self.policy.timing
        if answer.answered_s - self.trusted_s >= timing.down_after_s:
            self.elections_over_s = answer.answered_s + timing.election_s

    def _break_reason(self, answer: Answer, *, has_majority: bool) -> str:
        timing, last = self.policy.timing, self._last
        if not has_majority:
            return f"{answer.acked_count} replicas have confirmed, fewer than a majority"
        if last is None:
            return self.broken_because
        silent_s = answer.answered_s - last.sent_s
        if silent_s > timing.window_s:
            return (
                f"{silent_s:.3f} s passed without a confirmation (WAIT) by a majority of the data "
                "nodes"
            )
        if not last.attached <= answer.attached:
            return "a replica has left"
        return ""

    def _break(self, reason: str) -> None:
        self.broken_because = reason
        self._settled_s = None
        self._quiet = False

    def _confirm(self, answer: Answer) -> None:
        """Record that a majority confirmed a barrier, at some time between send and reply."""
        if self._settled_s is None:
            # Settling starts at the first confirmation after a break, not at the break. The cause
            # of the break may persist, and an election can start for as long as it does.
            self._settled_s = answer.answered_s + self.policy.timing.settle_s
            self._note_silence(answer)
        elif self._quiet and answer.sent_s >= self._settled_s:
            # Compare the send time, because WAIT may have returned up to a window before its reply
            # arrived.
            self.broken_because = ""
        self.trusted_s = max(self.trusted_s, answer.sent_s)
