"""Decides when a task may be late without breaking G6, G14 or G15 (ADR 038).

An *excused interval* is a time in which a delay does not count as lateness. ``Excuses`` in
excuses.py collects these intervals, which have five causes:

    writes.py   clients could not write to the shard
    faults.py   a fault delayed tasks although writes succeeded (in the calm phase: takeovers.py)
    pauses.py   the topic was paused
    limits.py   the shard was at a delivery limit
    workers.py  no worker asked for a task, except at a server with an outage (servers.py)

In a storm, the deadline of each round (rounds.py) replaces the first two causes and servers.py.

A sixth cause yields a duration, which is added to the lateness limit of each affected task:

    waits.py    the processes involved waited for a CPU, or the machine's timers were late

A full key excuses only the delivery of its own tasks; see chaos/checker/inference/slots.py.

bystanders.py finds the processes whose CPU waits do not count.
recovery.py and calm.py find when failing writes and faults stop being excuses.
"""
