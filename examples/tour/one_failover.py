"""Why a wrong master loses no confirmed write. one_failover.txt has the output.

In plain Redis, Sentinel can choose a master that lacks a write. The other nodes then copy that
master, and the write is gone. So ddq divides time into numbered *terms*, each with one *leader*:
the only node that can confirm writes, even if several nodes act as masters.

A node *promises* term N by changing its replication login to the user ddq-term-N. Only the leader
of term N has that user, so the node can copy no other master.

This tour plays Sentinel's part on three real Valkey nodes.
"""

from ddq.node.guard.change import TermChange
from ddq.store.schema.keys import TERM
from ddq.store.term import TICK
from examples.tour.servers import Node, data_node, run


async def write(node: Node, key: str) -> str:
    """Write a key, and confirm it by the rule of ddq/store/pipeline/term_sender.py."""
    async with node.connect() as link:
        # The *tick* is a script that fails except on a term's leader. It increments a replicated
        # count. The *furthest* node has the newest data: the highest term, then the highest count.
        _, tick = await link.send(("SET", key, 1), ("EVAL", TICK, 1, TERM))
        if isinstance(tick, Exception):
            return "not confirmed (not the leader)"
        # WAIT counts the replicas that have the write. With the leader, one is a majority of three.
        while await link.send(("WAIT", 1, 100)) == [0]:
            if not await node.has_replicas():
                return "not confirmed (no replica has it)"
        return "confirmed"


async def tour() -> None:
    async with data_node() as a, data_node() as b, data_node() as c:
        names = {a.address: "A", b.address: "B", c.address: "C"}

        async def start_term(reachable: list[Node], wanted: Node) -> None:
            """Do the job of the *guard*, the ddq process that runs beside each node."""
            change = TermChange(names, own=None, replication_user="default", wanted=wanted.address)
            term, leader = await change.run([await node.state() for node in reachable])
            print(f"term {term}: Sentinel wants {names[wanted.address]}, and {names[leader]} leads")
            for node in reachable:
                if node.address != leader:
                    await node.until_synced()

        print("3. A wrong master loses no confirmed write")
        await start_term([a, b, c], wanted=a)

        # Sentinel believes that A is down. But A still runs, and C still copies A.
        await b.send("REPLICAOF", "NO", "ONE")
        print("Sentinel makes B a master, but A still leads and C still copies A")
        print("write tea to A:", await write(a, "tea"))
        print("write jam to B:", await write(b, "jam"))

        # In plain Redis, C would now discard tea.
        await c.send("REPLICAOF", "127.0.0.1", b.port)
        print("Sentinel tells C to copy B, but B rejects the login of", await b.rejected_user())
        print("B has", await b.contents(), "and C has", await c.contents())

        # The guard makes a majority promise term 2, and only then picks the furthest of them.
        # tea is on a majority too. Two majorities share a node, here C, so the new leader has tea.
        # B discards jam, which was never confirmed.
        print("a guard reaches only B and C, and starts a term")
        await start_term([b, c], wanted=b)
        print("B has", await b.contents(), "and C has", await c.contents())
        # A knows nothing of term 2, but the nodes that promised term 2 can no longer copy A.
        print("write pie to A:", await write(a, "pie"))

        # Sentinel still names B as the master, so the guard starts another term. B and C now have
        # the same data, and Sentinel's choice breaks the tie.
        await start_term([b, c], wanted=b)
        print("write pie to B:", await write(b, "pie"))
        print("B has", await b.contents(), "and C has", await c.contents())


if __name__ == "__main__":
    run(tour())
