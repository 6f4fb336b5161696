"""Drills of ddq's recovery, which run on chaos/simulation and need no deployment.

A *drill* runs one background loop of the topologies or the scheduler alone,
makes its requests to the store fail, and then stays silent. In a busy process, the next request or
hint would restart a loop that has given up, or do its work. The drill passes when the loop's work
has had its effect; a request that was merely sent again is not enough.

Another kind of drill measures how long writes wait after an event (events.py).
"""
