"""Runs each script against the real Valkey or Sentinel, and against its simulation.

The simulation is known to be simpler in these ways:

- A replica serves no replicas of its own, and applies its master's writes during CLIENT PAUSE.
- The backlog and the buffers have no limit. An offset counts writes, not bytes.
- A replica acknowledges each write at once, whether or not a WAIT asks for that.
- A copy takes a fixed time, and one that breaks off is retried within a second, not at once.
- A stalled disk blocks the next write at once, even with ``appendfsync everysec``. The append-only
  file is never rewritten. No test here slows a disk, because that needs root.
- A Sentinel knows all nodes and Sentinels from the start, and does not crash in a coordinated
  failover; see ddq/node/terms/sentinel_links.py.
- Of a Sentinel's long waits, only the lengths are compared: the end of TILT, the election timeout,
  and the replacement of a silent link. Giving up on a master that reports to be a replica, and
  re-pointing a replica of the wrong master, follow Sentinel's source and have no test.
"""
