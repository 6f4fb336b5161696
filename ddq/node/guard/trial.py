"""Finds out whether a term can start, before any node is fenced.

A fence cannot be undone. So each node first stores its current promise again, which changes
nothing. That also reveals a sickness that the node's own guard has not reported.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from ddq.node.guard.change import STORE_PROMISE, ChangeError
from ddq.node.guard.link import checked
from ddq.node.guard.membership import Group
from ddq.node.guard.state import NodeState
from ddq.node.guard.steps import on_each, timeout_of
from ddq.store.sickness import Sickness


@dataclass(slots=True)
class Trial:
    """The trials of one guard.

    Attributes:
        failures: why each node failed its last trial. Such a node counts as sick, because another
            trial could block it again.
    """

    failures: dict[str, str] = field(default_factory=dict)

    async def run(self, group: Group, *, can_wait: bool) -> set[str]:
        """Return the nodes that are to make the next promise in memory only.

        Sick nodes are tried only if no term can start without them.

        Args:
            can_wait: whether the term can be postponed. A node that fails for the first time may
                still be blocked, and would be left out of the term.

        Raises:
            ChangeError: too few nodes can store a promise, or the term is postponed.
        """
        healthy = group.nodes.keys() - group.sick - self.failures.keys()
        tried = healthy if group.can_start(healthy) else group.nodes.keys()

        async def store_again(node: NodeState) -> NodeState:
            # Without a leader, trying a disk that is only slow would just double the wait.
            if group.leader or node.sickness is not Sickness.SLOW_DISK:
                checked(await node.link.send(STORE_PROMISE, timeout_s=timeout_of(node)))
            self.failures.pop(node.address, None)
            return node

        def are_enough(nodes: Collection[NodeState]) -> bool:
            return group.can_start({node.address for node in nodes})

        nodes = (node for at, node in group.nodes.items() if at in tried)
        able = await on_each(nodes, store_again, are_enough, self.failures)
        if not are_enough(able) or (can_wait and healthy & self.failures.keys()):
            causes = (f"{at} cannot store a promise: it {why}" for at, why in self.failures.items())
            raise ChangeError("; ".join(causes))
        return group.nodes.keys() - {node.address for node in able}
