"""Runs the whole system in one process and in virtual time, so that a seed replays a run exactly.

The clients, RPC handlers, schedulers, topologies, barriers, Lua scripts and guards are ddq's own.

    machine/     time, processes, disks and the network
    store/       the simulated Valkey and Sentinel
    world.py     hosts with data nodes, and ddq's processes
    draw.py      the faults of a seed; rounds.py times them, and faults.py injects them
    traffic.py   the clients, which record a history; application.py runs the library's Worker
    waits.py     when docs/GUARANTEES.md lets writes pause; watcher.py judges the true state by that
    run.py       plays a plan, and has chaos/checker judge the history
    search.py    plays many seeds, and shrinks a failure
    defences/    the checks in ddq that no seed has made decide
"""
