"""Decides when a task may be late without breaking G6, G14 or G15 (ADR 038).

Five causes excuse intervals of time. ``Excuses`` in excuses.py holds them in one list:

    writes.py   clients could not write to the shard
    faults.py   a fault can delay tasks although writes succeed; takeovers.py in the calm phase
    pauses.py   the topic was paused
    limits.py   the shard was at a delivery limit
    workers.py  no worker asked for a task

One cause is measured as an amount of time, and raises the limit of each task that it affected:

    waits.py    the processes involved waited for a CPU, or the machine's timers were late

recovery.py and calm.py find when failing writes and faults stop being excuses.
"""
