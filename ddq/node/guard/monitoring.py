"""Makes a Sentinel monitor another node, if no failover can lead it there."""

from __future__ import annotations

from contextlib import closing

from ddq.node.guard.access import Access
from ddq.node.guard.link import LinkError, as_pairs, checked, split_address

_KEPT = ("down-after-milliseconds", "failover-timeout", "parallel-syncs")
_SCRIPTS = ("notification-script", "client-reconfig-script")


async def monitor(access: Access, sentinel: str, lost: str, leader: str) -> None:
    """Replace a Sentinel's master ``lost`` by the leader, and keep its quorum and timeouts.

    The Sentinel discards its login with the old master, and never reveals it. So it gets the
    default user's password, and is left alone if the store's users are set up in another way.

    Raises:
        LinkError: the Sentinel is unreachable, rejects a command, or would lose a setting.
    """
    name, (ip, port) = access.sentinels.master_name, split_address(leader)
    advice = f"change its `sentinel monitor` line to {ip} {port}, and restart it"
    with closing(await access.to_sentinel(sentinel)) as link:
        state = as_pairs(*checked(await link.send(("SENTINEL", "MASTER", name))))
        if f"{state['ip']}:{state['port']}" != lost:
            return
        login = access.sentinel_settings(leader)
        if login is None or any(script in state for script in _SCRIPTS):
            raise LinkError(f"would lose its login or its scripts; {advice}")
        kept = [word for setting in _KEPT for word in (setting, state[setting])]
        # One send, so that the end of this process cannot leave the Sentinel without a master.
        replies = await link.send(
            ("SENTINEL", "REMOVE", name),
            ("SENTINEL", "MONITOR", name, ip, port, state["quorum"]),
            ("SENTINEL", "SET", name, *kept, *login),
        )
    try:
        checked(replies)
    except LinkError as error:
        raise LinkError(f"{error}; {advice}") from error
