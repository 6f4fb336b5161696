"""Runs each script against the real Valkey or Sentinel, and against its simulation.

The simulation is known to be simpler in these ways:

- A replica serves no replicas of its own, and applies its master's writes during CLIENT PAUSE.
- An offset counts writes, not bytes, and each write takes the same space in the backlog. The
  backlog never expires, and a replica's output buffer has no limit.
- A replica acknowledges each write at once, whether or not a WAIT asks for that.
- A copy that nothing holds up takes a fixed time, and one that breaks off is retried within a
  second, not at once. No test here cuts a link; a pause stands for the cut.
- A stalled disk stops a transfer at once. A real replica goes on until it next writes out 8 MB, and
  the sockets' buffers can take the rest of a small copy, after which the master lists it as online.
- A stalled disk blocks the next write at once, and a kill loses no write, also with ``appendfsync
  everysec``. The append-only file is rewritten only after a copy, which takes a fixed time.
- A jump of the clock changes TIME and causes TILT, but moves no timer. The real programs' timeouts
  and ages follow the wall clock, so a jump shortens or extends a CLIENT PAUSE, for example.
- A Sentinel knows all nodes and Sentinels from the start, and does not crash in a coordinated
  failover; see ddq/node/guard/sentinel_links.py.
- Of a Sentinel's long waits, only the lengths are compared: the end of TILT, the election timeout,
  and the replacement of a silent link. Giving up on a master that reports to be a replica, and
  re-pointing a replica of the wrong master, follow Sentinel's source and have no test.
"""
