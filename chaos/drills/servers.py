"""The fake servers of an empty store of three hosts, which is healthy until a drill changes it."""

from __future__ import annotations

import hashlib
from abc import ABC, abstractmethod

from chaos.clusters.resp import ReplyError
from chaos.drills.catalogue import DOWN_AFTER_S
from ddq.node.local.config import DEFAULTS
from ddq.store.topology import Node

DATA = [Node("127.0.0.1", port) for port in (7001, 7002, 7003)]
SENTINELS = [Node("127.0.0.1", port) for port in (7101, 7102, 7103)]
MASTER_NAME = "main"

Words = tuple[str, ...]


class Status(str):
    """A reply of one line, as a waiting data node sends it."""

    __slots__ = ()


class Server(ABC):
    """A fake server.

    Attributes:
        silent_until_s: replies are held back until this event loop time; if it is infinite, they
            are lost.
    """

    silent_until_s = 0.0

    @abstractmethod
    def answer(self, words: Words) -> object:
        """Return the reply to a command: None, a number, text, a ``ReplyError`` or a list."""

    def blocks_s(self, words: Words) -> float:  # noqa: ARG002 - for subclasses
        """Return how long a command blocks its connection."""
        return 0.0


class DataNode(Server):
    """A master with two replicas. As a Cluster, the first two nodes share the slots.

    Attributes:
        attached: the replicas that ROLE lists.
        acked_count: how many of them confirm writes.
        rejects_writes: whether scripts get NOREPLICAS. Otherwise they return the node's port.
        is_demoted: whether it has become a replica.
        links: the reply to CLUSTER LINKS.
        heard: the addresses of the nodes that have introduced themselves.
        replies: the replies to other commands, by their first word.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self.attached = [each for each in DATA if each != node]
        self.acked_count = 2
        self.rejects_writes = self.is_demoted = False
        self.links: list[object] = []
        self.heard: set[str] = set()
        self._digests: set[str] = set()
        self.replies: dict[str, object] = {
            "GET": None,
            "HSCAN": ["0", []],
            "DDQ-POSITION": ReplyError("ERR unknown command"),
        }

    def answer(self, words: Words) -> object:
        """See ``Server``."""
        match words:
            case ("ROLE",) if self.is_demoted:
                return ["slave", DATA[1].host, DATA[1].port, "connected", 1]
            case ("ROLE",):
                return ["master", 1, [[n.host, str(n.port), "1"] for n in self.attached]]
            case ("WAIT", *_):
                return self.acked_count
            case ("EVAL", source, *_):
                digest = hashlib.sha1(source.encode(), usedforsecurity=False).hexdigest()
                self._digests.add(digest)
                return self._run_script(digest)
            case ("EVALSHA", digest, *_):
                return self._run_script(digest)
            case ("INFO", "server"):
                return f"run_id:id-{self._node.port}\r\n"
            case ("CLUSTER", "SLOTS"):
                first, second = ([n.host, n.port, f"id-{n.port}", []] for n in DATA[:2])
                return [[0, 99, first], [100, 16_383, second]]
            case ("CLUSTER", "LINKS"):
                return self.links
            case ("DDQ-HELLO", *_, address):
                self.heard.add(address)
            case ("CLUSTER", "INFO"):
                return "cluster_state:ok\r\ncluster_current_epoch:1\r\n"
            case ("CLUSTER", "NODES"):
                return "".join(
                    f"id-{n.port} {n}@1 {'myself,' * (n == self._node)}master - 0 0 1 connected\n"
                    for n in DATA[:2]
                )
        return self.replies.get(words[0], "OK")

    def _run_script(self, digest: str) -> object:
        if digest not in self._digests:
            return ReplyError("NOSCRIPT the script is not cached")
        if self.is_demoted:
            return ReplyError("READONLY this node is a replica")
        if self.rejects_writes:
            return ReplyError("NOREPLICAS too few replicas are attached")
        return self._node.port

    def blocks_s(self, words: Words) -> float:
        """Return the timeout of a WAIT for more replicas than confirm writes."""
        is_short = words[0] == "WAIT" and int(words[1]) > self.acked_count
        return int(words[2]) / 1_000 if is_short else 0.0


class Sentinel(Server):
    """A Sentinel.

    Attributes:
        master, epoch: the node that it names as master, and the epoch of that node's promotion.
        vote: the candidate and the epoch of its newest vote.
        considers_down, leads: whether it considers the master down, and runs a failover.
        replicas_count: the number of replicas that it knows.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self.master, self.epoch = DATA[0], 0
        self.vote = ("*", 0)
        self.considers_down = self.leads = False
        self.replicas_count = 2

    def answer(self, words: Words) -> object:
        """See ``Server``."""
        host, port = self.master.host, str(self.master.port)
        others = [node for node in SENTINELS if node != self._node]
        master = {
            "ip": host,
            "port": port,
            "flags": "master,failover_in_progress" if self.leads else "master",
            "config-epoch": str(self.epoch),
            "down-after-milliseconds": str(round(1_000 * DOWN_AFTER_S)),
            "failover-timeout": "10000",
            "quorum": "2",
            "num-other-sentinels": str(len(others)),
            "num-slaves": str(self.replicas_count),
        }
        replies = {
            "MYID": f"id-{self._node.port}",
            "IS-MASTER-DOWN-BY-ADDR": [int(self.considers_down), *self.vote],
            "GET-MASTER-ADDR-BY-NAME": [host, port],
            "MASTER": [word for pair in master.items() for word in pair],
            "SENTINELS": [["ip", node.host, "port", str(node.port)] for node in others],
            "REPLICAS": [],
            "SLAVES": [],
        }
        return replies.get(words[1], "OK") if words[0] == "SENTINEL" else "OK"


class OwnServer(Server):
    """The empty server that ``ddq node`` has started behind a Unix socket.

    Attributes:
        link: the status of its link to a master, once it follows one.
        follows: the address of that master; empty if there is none.
    """

    def __init__(self) -> None:
        self.link = "up"
        self.follows = ""

    def answer(self, words: Words) -> object:
        """See ``Server``."""
        if words[0] == "REPLICAOF":
            self.follows = "" if words[1] == "NO" else ":".join(words[1:])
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
        case Status():
            return f"+{reply}\r\n".encode()
        case int():
            return b":%d\r\n" % reply
        case str():
            return encode(reply.encode())
        case bytes():
            return b"$%d\r\n%s\r\n" % (len(reply), reply)
        case list():
            return b"*%d\r\n" % len(reply) + b"".join(map(encode, reply))
    raise TypeError(f"{reply!r} is no reply")
