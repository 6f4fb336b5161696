"""Builds what a guard observes, for tests without I/O. A node is a letter."""

from dataclasses import replace

from ddq.node.guard.membership import Group
from ddq.node.guard.state import NodeState, user_of
from ddq.store.term import Stamp

TERM = 4


def node(name, source=None, info=(), *, promise=TERM, priority=100):
    role = {"role": "slave", "master_host": source, "master_port": "1"} if source else {}
    usual = {"run_id": name, "role": "master", "master_failover_state": "no-failover"}
    config = {"masteruser": user_of(promise), "masterauth": "", "replica-priority": str(priority)}
    return NodeState(f"{name}:1", None, usual | role | dict(info), config, {}, True, Stamp())


def leader(in_sync="", copying=""):
    """Return the node a, as the leader of these replicas."""
    states = dict.fromkeys(in_sync, "online") | dict.fromkeys(copying, "wait_bgsave")
    info = {
        f"slave{number}": f"ip={name},port=1,state={state},offset=1,lag=0"
        for number, (name, state) in enumerate(states.items())
    }
    made = node("a", info=info)
    return replace(made, users={user_of(TERM): frozenset({"on", made.password_rule})})


def group(*nodes, members="abc", own="c", **options):
    """Return what a guard sees of a term that a leads."""
    stamp = Stamp(TERM, 1, "a", {f"{name}:1": name for name in members}, "store", enabled=True)
    states = {each.address: replace(each, stamp=stamp) for each in nodes}
    return Group(stamp, stamp.members, states, own=f"{own}:1", **options)
