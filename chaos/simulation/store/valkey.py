"""One process of a simulated Valkey, with the commands of ddq's servers, guards and Sentinel."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from fnmatch import filter as matching
from typing import Any

from chaos.clusters.resp import ReplyError
from chaos.simulation.machine.disk import Disk
from chaos.simulation.machine.loop import Process, Step
from chaos.simulation.machine.network import Address, Network
from chaos.simulation.store.engine import Engine, Entry, Script, script_of
from chaos.simulation.store.protocol import NO_REPLY, OK, RETRY, Info, Server, Session, Words
from chaos.simulation.store.replication import Downstream, Upstream
from ddq.store.schema.keys import TERM

PORT = 6379
REWRITE_SHARE = 0.5
"""The duration of the rewrite after a full copy, as a share of that copy's duration."""
CONFIG = {
    **dict.fromkeys(("masteruser", "masterauth", "requirepass", "cluster-announce-hostname"), ""),
    "save": "",
    "stop-writes-on-bgsave-error": "yes",
    "appendonly": "yes",
    "appendfsync": "always",
    "aof-use-rdb-preamble": "yes",
    "maxmemory-policy": "noeviction",
    "min-replicas-to-write": "0",
    "min-replicas-max-lag": "2",
    "repl-backlog-size": "10485760",
    "repl-diskless-sync-delay": "0",
    "repl-ping-replica-period": "10",
    "repl-timeout": "60",
    "replica-priority": "100",
}
_LOADING = ReplyError("LOADING Valkey is loading the dataset in memory")
_MISCONF = ReplyError("MISCONF Errors writing to the AOF file: No space left on device")
_DEFAULT_RULES = ("on", "nopass", "+psync")
_LINK_STATES = {"down": "connect", "handshake": "connecting", "up": "connected"}
_ONE_COMMAND = script_of("return redis.pcall(unpack(ARGV))")


@dataclass(slots=True)
class Folder:
    """What outlasts a node's process.

    Attributes:
        data: the append-only file.
        user, source: the ``masteruser`` and the ``replicaof`` in the configuration file.
        users: the ``aclfile``. ddq discards the users that CONFIG REWRITE stores.
        images: the data and the user just before each new promise was stored.
    """

    data: Entry = field(default_factory=Entry)
    user: str = ""
    source: Address | None = None
    users: dict[str, set[str]] = field(default_factory=lambda: {"default": {*_DEFAULT_RULES}})
    images: list[tuple[Entry, str]] = field(default_factory=list)

    def lose_last(self, duration_s: float) -> None:
        """Lose the last writes of a killed node, as a disk does that has not really synced them."""
        until_s = self.data.at_s - duration_s
        while self.data.parent and self.data.at_s >= until_s:
            self.data = self.data.parent


@dataclass(frozen=True, slots=True)
class Setting:
    """The surroundings of a node's process.

    Attributes:
        copy_s: the duration of a full copy.
        wall_s: returns the time of the host's clock.
        tell: adds a line about the node to the timeline.
    """

    engine: Engine
    folder: Folder
    config: Mapping[str, str]
    copy_s: float
    wall_s: Callable[[], float]
    tell: Callable[[str], None]


class Valkey(Server):
    """A data node.

    Attributes:
        source: the address of its master; None for a master.
        lineage, previous: its replication id; the id before that, and the last offset under it.
        users: the ACL rules of each user.
        successor: the target of a running FAILOVER, and the timeout of its wait for that target.
        rewrite: the end of the rewrite after a full copy. Until then the node acknowledges writes
            for WAIT, although a restart would bring back the data from before the copy.
    """

    def __init__(
        self, network: Network, process: Process, disk: Disk, setting: Setting, run_id: str
    ) -> None:
        super().__init__(network, process, disk, PORT)
        self._setting, self.folder, self.run_id = setting, setting.folder, run_id
        self.tell, self.copy_s, self.data = setting.tell, setting.copy_s, setting.folder.data
        self.config = {**CONFIG, **setting.config}
        self.users = dict(self.folder.users)
        self.scripts: dict[str, Script] = {}
        self.source: Address | None = None
        self.lineage = object()
        self._at_start = self.data, self.lineage
        self.previous: tuple[object, int] = (None, -1)
        self.successor: tuple[Address, float] | None = None
        self.has_write_error, self._paused_until_s = False, 0.0
        self.rewrite: Step | None = None
        self._appended = self.data
        self.upstream, self.downstream = Upstream(self), Downstream(self)
        process.later(int(run_id[:4], 16) / 0x10000, self._each_second, 1)

    # Data

    @property
    def is_paused(self) -> bool:
        """Return whether writes wait, for CLIENT PAUSE or for FAILOVER."""
        return self.loop.now_s < self._paused_until_s or self.successor is not None

    def append(self, data: Entry) -> None:
        """Take a new entry as a master."""
        self.data = data
        self.downstream.feed()
        self.flush_soon()
        for channel, message in data.published:
            self.publish(channel, message)

    def receive(self, data: Entry) -> None:
        """Take the master's entries up to this entry."""
        if self.has_write_error and data.content is not self.data.content:
            self._exit("cannot append its master's write")
            return
        for entry in data.since(self.data.offset):
            for channel, message in entry.published:
                self.publish(channel, message)
        self.data = data
        self.flush_soon()

    def store_writes(self) -> None:
        """Append to the append-only file, and only then report to the master."""
        syncs = self.config["appendfsync"] == "always"
        if self._appended.content is not self.data.content:
            self.has_write_error = self.disk.is_full
            if self.has_write_error and syncs:
                self._exit("cannot append a write")
                return
            if not self.has_write_error:
                self.disk.write(self.process, syncs)
                self._appended = self.data
                if not self.rewrite:
                    self.folder.data = self.data
            self.upstream.acknowledge()

    @property
    def is_on_disk(self) -> bool:
        """Return whether a restart would find all writes that the node has acknowledged."""
        return not (self.rewrite or self.has_write_error)

    def store_copy(self) -> None:
        """Put a loaded copy on disk. Only with the preamble does its file become the new base."""
        self.disk.write(self.process, 1)
        if self.config["aof-use-rdb-preamble"] == "no":
            if self.rewrite:
                self.rewrite.cancel()
            self.rewrite = self.process.later(REWRITE_SHARE * self.copy_s, self._end_rewrite)

    def _end_rewrite(self) -> None:
        if not self.disk.replace_file(self.process):
            self.rewrite = self.process.later(1.0, self._end_rewrite)
            return
        self.rewrite, self.folder.data = None, self._appended
        self.tell("has its copy on disk")
        self.upstream.acknowledge()
        self._retry_waiting()

    def _exit(self, why: str) -> None:
        self.tell(f"exits, because it {why}")
        self.process.kill()

    def change_lineage(self, lineage: object) -> None:
        """Continue under another replication id, of which the replicas learn by reconnecting."""
        self.previous, self.lineage = (self.lineage, self.data.offset), lineage
        self.downstream.drop()

    def _each_second(self, count: int) -> None:
        self.process.later(1.0, self._each_second, count + 1)
        self.upstream.each_second()
        self.downstream.each_second(count)
        self.flush_soon()

    def drop(self, session: Session) -> None:
        """See Server."""
        super().drop(session)
        self.downstream.forget(session)

    def _retry_all(self) -> None:
        for session in [each for each in self.sessions if each.pending]:
            self.retry(session)

    def _retry_waiting(self) -> None:
        for session in [each for each in self.sessions if each.waits_until_s]:
            self.retry(session)

    # Scripts and keys

    def _rejection(self) -> ReplyError | None:
        if self.source:
            return ReplyError("READONLY You can't write against a read only replica.")
        if self.has_write_error:
            return _MISCONF
        if self.downstream.good_count < int(self.config["min-replicas-to-write"]):
            return ReplyError("NOREPLICAS Not enough good replicas to write.")
        return None

    def _run(self, session: Session, script: Script, words: Words) -> object:
        if self.upstream.state == "loading":
            return _LOADING
        rejection = self._rejection() if script.may_write else None
        if script.declares_writes and rejection:
            return rejection
        if script.may_write and script is not _ONE_COMMAND and self.is_paused:
            return RETRY
        host = self._setting.wall_s(), self.run_id
        reply, data = self._setting.engine.run(self.data, script, words, self.loop.now_s, host)
        if data is not self.data:
            if rejection or self.is_paused:
                return rejection or RETRY
            session.offset = data.offset
            self.append(data)
        return reply

    def do_eval(self, session: Session, source: str, *words: str) -> object:
        """Serve EVAL."""
        script = script_of(source)
        self.scripts[script.digest] = script
        return self._run(session, script, words)

    def do_evalsha(self, session: Session, digest: str, *words: str) -> object:
        """Serve EVALSHA."""
        if digest not in self.scripts:
            return (
                _LOADING if self.upstream.state == "loading" else ReplyError("NOSCRIPT No script")
            )
        return self._run(session, self.scripts[digest], words)

    def unknown(self, session: Session, words: Words) -> object:
        """Pass any other command on to the real server."""
        if words == ("HGETALL", TERM):
            return _LOADING if self.upstream.state == "loading" else self.data.stamp
        return self._run(
            session, _ONE_COMMAND, ("1", *(words[1:2] or ("",)), words[0].upper(), *words[1:])
        )

    def do_publish(self, _: Session, channel: str, message: object) -> object:
        """Serve PUBLISH, which a master replicates even after a disk error."""
        if self.is_paused:
            return RETRY
        if self.source:
            self.publish(channel, message)
        else:
            self.append(self.data.then(self.loop.now_s, [(channel, message)]))
        return sum(channel in each.channels for each in self.sessions)

    def do_exec(self, session: Session) -> object:
        """Serve EXEC. A pause holds back the whole transaction if it has a script."""
        if self.is_paused and any(words[0].startswith("EVAL") for words in session.queued or ()):
            return RETRY
        is_loading = self.upstream.state == "loading"
        if is_loading and any(words[0] == "REPLICAOF" for words in session.queued or ()):
            session.queued = None
            return ReplyError("EXECABORT Transaction discarded because of previous errors.")
        return super().do_exec(session)

    def do_ping(self, session: Session) -> object:
        """Serve PING."""
        if self.upstream.state == "loading":
            return _LOADING
        return _MISCONF if self.has_write_error else super().do_ping(session)

    def do_select(self, *_: object) -> object:
        """Serve SELECT. The node has one database."""
        return OK

    # Replication

    def do_psync(self, session: Session, *handshake: Any) -> object:
        """Serve a replica's whole handshake."""
        return self.downstream.admit(session, *handshake)

    def do_replconf(
        self, session: Session, offset: int, is_on_disk: bool, is_periodic: bool
    ) -> object:
        """Serve a replica's report."""
        if replica := self.downstream.replicas.get(session):
            replica.offset, replica.heard_s = offset, self.loop.now_s
            if is_on_disk:
                replica.disk_offset = offset
            self._retry_waiting()
            if is_periodic:
                replica.periodic_offset = offset
                self._continue_failover()
        return NO_REPLY

    def do_wait(self, session: Session, needed: str, timeout_ms: str) -> object:
        """Serve WAIT."""
        if self.source:
            return ReplyError("ERR WAIT cannot be used with replica instances.")
        count = sum(each.offset >= session.offset for each in self.downstream.online())
        return self._wait(session, timeout_ms, count, is_enough=count >= int(needed))

    def do_waitaof(self, session: Session, local: str, needed: str, timeout_ms: str) -> object:
        """Serve WAITAOF. The reply leaves only after this instant's writes are stored."""
        if self.source:
            return ReplyError("ERR WAITAOF cannot be used with replica instances.")
        own = int(self.is_on_disk)
        count = sum(each.disk_offset >= session.offset for each in self.downstream.online())
        is_enough = own >= int(local) and count >= int(needed)
        return self._wait(session, timeout_ms, [own, count], is_enough=is_enough)

    def _wait(self, session: Session, timeout_ms: str, reply: object, *, is_enough: bool) -> object:
        if is_enough or self.loop.now_s >= (session.waits_until_s or math.inf):
            session.waits_until_s = None
            return reply
        if session.waits_until_s is None:
            timer = self.process.later(int(timeout_ms) / 1_000 or math.inf, self.retry, session)
            session.waits_until_s = timer.when_s
        return RETRY

    def do_replicaof(self, _: Session | None, host: str, port: str) -> object:
        """Serve REPLICAOF."""
        if self.upstream.state == "loading":
            return _LOADING
        if self.successor:
            return ReplyError("ERR REPLICAOF not allowed while failing over.")
        self.follow(None if host.upper() == "NO" else (host, int(port)))
        return OK

    def follow(self, source: Address | None) -> None:
        """Become a replica of this address, or a master."""
        if source == self.source:
            return
        self.upstream.close()
        if source is None:
            self.change_lineage(object())
        elif self.source is None:
            self.upstream.down_since_s = None
        self.source = source
        for session in [each for each in self.sessions if each.waits_until_s and source]:
            session.pending.clear()
            session.waits_until_s = None
            self.reply(session, ReplyError("UNBLOCKED force unblock from blocking operation"))
            self.process.soon(self.drop, session)
        self.upstream.connect()

    def do_failover(self, _: Session, verb: str, *words: str) -> object:
        """Serve FAILOVER ABORT, and FAILOVER TO HOST PORT TIMEOUT MS."""
        if verb == "ABORT":
            if not self.successor:
                return ReplyError("ERR No failover in progress.")
            self._abort_failover()
            return OK
        target = words[0], int(words[1])
        if (
            self.successor
            or self.source
            or target not in [r.address for r in self.downstream.online()]
        ):
            return ReplyError("ERR FAILOVER needs a master with this replica online.")
        timer = self.process.later(int(words[3]) / 1_000, self._continue_failover)
        self.successor = target, timer.when_s
        self._continue_failover()
        return OK

    def _continue_failover(self) -> None:
        """Demote the node once its target has caught up. With terms, the login then fails."""
        if self.successor and not self.source:
            target, until_s = self.successor
            if any(
                r.address == target and r.periodic_offset >= self.data.offset
                for r in self.downstream.online()
            ):
                self.follow(target)
            elif self.loop.now_s >= until_s:
                self._abort_failover()

    def _abort_failover(self) -> None:
        self.follow(None)
        self.end_failover()

    def end_failover(self) -> None:
        """Run the commands that FAILOVER has held back."""
        self.successor = None
        self.process.soon(self._retry_all)

    def do_role(self, _: Session) -> object:
        """Serve ROLE."""
        if self.source:
            state = _LINK_STATES.get(self.upstream.state, "sync")
            return ["slave", *self.source, state, self.data.offset]
        online = [
            [r.address[0], str(r.address[1]), str(r.offset)] for r in self.downstream.online()
        ]
        return ["master", self.data.offset, online]

    def do_info(self, *_: object) -> object:
        """Serve INFO, with all sections."""
        now_s, upstream, downstream = self.loop.now_s, self.upstream, self.downstream
        copy_began_s = downstream.copy_began_s
        failover = "failover-in-progress" if self.source else "waiting-for-sync"
        info = Info(
            redis_version="7.2.4",
            run_id=self.run_id,
            role="slave" if self.source else "master",
            total_connections_received=self.connections_count,
            total_net_repl_input_bytes=upstream.total_bytes,
            sync_full=downstream.copies_count,
            sync_partial_ok=downstream.resyncs_count,
            connected_slaves=len(downstream.replicas),
            master_repl_offset=self.data.offset,
            master_failover_state=failover if self.successor else "no-failover",
            loading=int(upstream.state == "loading"),
            aof_enabled=1,
            aof_rewrite_in_progress=int(self.rewrite is not None),
            paused_actions="write" if self.is_paused else "none",
            aof_last_write_status="err" if self.has_write_error else "ok",
            rdb_current_bgsave_time_sec=-1 if copy_began_s is None else int(now_s - copy_began_s),
        )
        if self.source:
            is_up, since_s = upstream.state == "up", upstream.down_since_s
            info["master_host"], info["master_port"] = self.source
            info["master_link_status"] = "up" if is_up else "down"
            info["master_last_io_seconds_ago"] = int(now_s - upstream.heard_s) if is_up else -1
            info["master_sync_in_progress"] = int(upstream.state in {"transfer", "loading"})
            if info["master_sync_in_progress"]:
                info["master_sync_read_bytes"] = upstream.read_bytes
                info["master_sync_last_io_seconds_ago"] = int(now_s - upstream.heard_s)
            # The append-only file has no offset, and a load discards the old offset.
            is_unknown = upstream.state == "loading" or (self.data, self.lineage) == self._at_start
            info["slave_repl_offset"] = 0 if is_unknown else self.data.offset
            info["slave_priority"] = int(self.config["replica-priority"])
            if not is_up:
                down_s = -1 if since_s is None else int(now_s - since_s)
                info["master_link_down_since_seconds"] = down_s
        for index, each in enumerate(downstream.replicas.values()):
            info[f"slave{index}"] = (
                f"ip={each.address[0]},port={each.address[1]},state={each.state},"
                f"offset={each.offset},lag={downstream.lag_s(each) * (each.state == 'online')}"
            )
        return info

    # Administration

    def do_client(self, session: Session, verb: str = "", *words: str) -> object:
        """Serve PAUSE, which pauses only writes, UNPAUSE, and KILL of the link to the master."""
        if verb == "PAUSE":
            self._paused_until_s = max(
                self._paused_until_s, self.loop.now_s + int(words[0]) / 1_000
            )
            self.process.later(self._paused_until_s - self.loop.now_s + 0.001, self._retry_all)
        elif verb == "UNPAUSE":
            self._paused_until_s = 0.0
            self.process.soon(self._retry_all)
        elif (verb, *words) == ("KILL", "TYPE", "master"):
            was_up = self.upstream.state == "up"
            if was_up:
                self.upstream.lose()
            return int(was_up)
        return super().do_client(session, verb, *words)

    def do_config(self, _: Session, verb: str = "", *words: str) -> object:
        """Serve CONFIG."""
        config = self.config
        if verb == "GET":
            names = [n for w in words for n in ([w] if w in config else matching(config, w))]
            return tuple([word for name in names for word in (name, config[name])])
        if verb == "SET":
            user = config["masteruser"]
            config.update(zip(words[::2], words[1::2], strict=True))
            if config["masteruser"] != user and not config["masteruser"].startswith("ddq-term-0"):
                self.tell(f"promises {config['masteruser'].replace('ddq-term-', 'term ')}")
            self.downstream.count_good()
        elif verb == "REWRITE":
            if not self.disk.replace_file(self.process):
                return ReplyError("ERR Rewriting config file: No space left on device")
            folder = self.folder
            if folder.user != config["masteruser"]:
                folder.images.append((folder.data, folder.user))
            folder.user, folder.source = config["masteruser"], self.source
        return OK

    def do_acl(self, _: Session, verb: str, user: str = "", *rules: str) -> object:
        """Serve ACL. Only the permission to replicate is enforced."""
        users = self.users
        if verb == "DRYRUN":
            return OK if rules[0] != "PSYNC" or "+psync" in users[user] else "no permission"
        if verb == "LIST":
            return [f"user {name} {' '.join(sorted(has))}" for name, has in users.items()]
        if verb == "USERS":
            return [name.encode() for name in users]
        if verb == "SAVE":
            self.folder.users = dict(users)
            return OK
        if verb == "DELUSER":
            self.downstream.drop(user)
            return int(users.pop(user, None) is not None)
        if verb == "SETUSER":
            if user not in users:
                self.tell(f"leads {user.replace('ddq-term-', 'term ')}")
            kept = {r for r in users.get(user, ()) if r[0] != "#" or "resetpass" not in rules}
            denied = {"resetpass", *(f"+{rule[1:]}" for rule in rules if rule[0] == "-")}
            users[user] = {*kept, *rules} - denied
            return OK
        return "default"
