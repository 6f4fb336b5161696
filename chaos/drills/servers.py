"""Fake servers with the fixed replies of a healthy, empty store of three hosts."""

from __future__ import annotations

from typing import Protocol

from chaos.clusters.resp import ReplyError
from ddq.node.config import DEFAULTS
from ddq.store.topology import Node

DATA = [Node("127.0.0.1", port) for port in (7001, 7002, 7003)]
SENTINELS = [Node("127.0.0.1", port) for port in (7101, 7102, 7103)]
MASTER_NAME = "main"

Words = tuple[str, ...]


class Server(Protocol):
    """A fake server."""

    def answer(self, words: Words) -> object:
        """Return the reply to a command: None, a number, text, a ``ReplyError`` or a list."""


class DataNode:
    """A master with two replicas. As a Cluster, the first two nodes share the slots.

    Attributes:
        replies: the replies to other commands, by their first word.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self.replies: dict[str, object] = {
            "ROLE": ["master", 1, [[n.host, str(n.port), "1"] for n in DATA if n != node]],
            "WAIT": 2,
            "GET": None,
            "HSCAN": ["0", []],
            "DDQ-POSITION": ReplyError("ERR unknown command"),
        }

    def answer(self, words: Words) -> object:
        """See ``Server``."""
        match words:
            case ("CLUSTER", "SLOTS"):
                first, second = ([n.host, n.port, f"id-{n.port}", []] for n in DATA[:2])
                return [[0, 99, first], [100, 16_383, second]]
            case ("CLUSTER", "LINKS"):
                return []
            case ("CLUSTER", "INFO"):
                return "cluster_state:ok\r\ncluster_current_epoch:1\r\n"
            case ("CLUSTER", "NODES"):
                return "".join(
                    f"id-{n.port} {n}@1 {'myself,' * (n == self._node)}master - 0 0 1 connected\n"
                    for n in DATA[:2]
                )
        return self.replies.get(words[0], "OK")


class Sentinel:
    """A Sentinel that has cast no vote.

    Attributes:
        master, epoch: the node that it names as master, and the epoch of that node's promotion.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self.master, self.epoch = DATA[0], 0

    def answer(self, words: Words) -> object:
        """See ``Server``."""
        host, port = self.master.host, str(self.master.port)
        others = [node for node in SENTINELS if node != self._node]
        master = {
            "ip": host,
            "port": port,
            "flags": "master",
            "config-epoch": str(self.epoch),
            "down-after-milliseconds": "1000",
            "failover-timeout": "10000",
            "quorum": "2",
            "num-other-sentinels": str(len(others)),
            "num-slaves": "2",
        }
        replies = {
            "MYID": f"id-{self._node.port}",
            "IS-MASTER-DOWN-BY-ADDR": [0, "*", 0],
            "GET-MASTER-ADDR-BY-NAME": [host, port],
            "MASTER": [word for pair in master.items() for word in pair],
            "SENTINELS": [["ip", node.host, "port", str(node.port)] for node in others],
            "REPLICAS": [],
            "SLAVES": [],
        }
        return replies.get(words[1], "OK") if words[0] == "SENTINEL" else "OK"


class OwnServer:
    """The empty server that ``ddq node`` has started behind a Unix socket.

    Attributes:
        link: the status of its link to a master, once it follows one.
    """

    def __init__(self) -> None:
        self.link = "up"
        self.follows = False

    def answer(self, words: Words) -> object:
        """See ``Server``."""
        if words[0] == "REPLICAOF":
            self.follows = words[1] != "NO"
        info = {
            "loading": 0,
            "aof_rewrite_in_progress": 0,
            "aof_rewrite_scheduled": 0,
            "aof_last_bgrewrite_status": "ok",
            "role": "slave" if self.follows else "master",
        }
        if self.follows:
            info |= {
                "master_link_status": self.link,
                "master_host": DATA[0].host,
                "master_port": DATA[0].port,
            }
        replies = {
            "INFO": "\r\n".join(f"{name}:{value}" for name, value in info.items()),
            "CONFIG": [word for line in DEFAULTS.splitlines() for word in line.split(" ", 1)],
            "GET": None,
            "ACL": None,
        }
        return replies.get(words[0], "OK")


def encode(reply: object) -> bytes:
    """Return a reply as RESP2."""
    match reply:
        case None:
            return b"$-1\r\n"
        case ReplyError():
            return f"-{reply}\r\n".encode()
        case int():
            return b":%d\r\n" % reply
        case str():
            return encode(reply.encode())
        case bytes():
            return b"$%d\r\n%s\r\n" % (len(reply), reply)
        case list():
            return b"*%d\r\n" % len(reply) + b"".join(map(encode, reply))
    raise TypeError(f"{reply!r} is no reply")
