"""Simulations without terms whose steps are given, because random choices seldom reach them."""

from __future__ import annotations

from chaos.simulation.setup import Setup
from ddq.errors import DdqError, TaskNotFound
from tests.stateful.deployment import deployed, is_hint
from tests.stateful.faults import Failover


def _deployed(engine, scripts, durability):
    return deployed(engine, Setup(has_terms=False, durability=durability), 0, scripts)


def _holds_x(it):
    return it.command("HKEYS", "payloads") == [b"x"]


def repeat_of_a_lost_reply(engine, scripts=None):
    """Lose the reply to an enqueue that no replica has, and promote a replica after the retry.

    Returns:
        The producer's result or error, and whether the new master has the task.
    """
    with _deployed(engine, scripts, "all") as it:
        failover = Failover(it)
        failover.cut(failover.old, failover.new.ip, failover.other.ip)

        def lose_first_reply(end, message):
            is_reply = end.peer and end.peer.process.name == "api1" and not is_hint(message)
            if is_reply and _holds_x(it):
                it.network.interceptors.remove(lose_first_reply)
                end.reset()

        it.network.interceptors.append(lose_first_reply)
        producing = it.spawn("producer", it.client("producer").add("x", 0))
        it.loop.run(is_done=producing.done)
        assert it.sent["api1", "enqueue"] > 1
        failover.promote()
        failover.announce()
        return producing.result(), _holds_x(it)


def ask_a_deposed_master(engine, ask):
    """Enqueue a task after a failover. Then ask through a server that still uses the old master.

    Returns:
        The result or error of ``ask``, which gets a client.
    """
    with _deployed(engine, None, "quorum") as it:
        failover = Failover(it)
        for step in (failover.promote, failover.announce, failover.repoint):
            step()
        # Only a server that no longer counts the old master confirms anything.
        it.start_server("api2", data_nodes="2")
        assert it.finish(it.client("producer", "api2").add("x", 60_000)).created
        return it.finish(ask(it.client("asker", "api1")))


def enqueued_beside_a_promotion(engine, scripts=None):
    """Enqueue at the old master, which still has one replica, after the other replica's promotion.

    Returns:
        The producer's result or error, and whether the new master has the task.
    """
    with _deployed(engine, scripts, "quorum") as it:
        failover = Failover(it)
        failover.promote()
        result = it.finish(it.client("producer").add("x", 60_000))
        failover.announce()
        return result, _holds_x(it)


def read(asker):
    return asker.look("x")


def cancel(asker):
    return asker.remove("x")


def false_denial(ask, engine, _scripts):
    """Describe a deposed master's false "not found"; return "" if there is none."""
    error = ask_a_deposed_master(engine, ask)
    is_denied = isinstance(error, TaskNotFound)
    return f"a deposed master replied that the task does not exist: {error}" if is_denied else ""


def lost_enqueue(simulation, engine, scripts):
    """Describe an acknowledged enqueue whose task the new master lacks; return "" otherwise."""
    result, is_held = simulation(engine, scripts)
    is_lost = not (isinstance(result, DdqError) or is_held)
    return "an enqueue was acknowledged, and its task is gone" if is_lost else ""
