"""A steady producer in a pod, and the check that its confirmed tasks are delivered."""

from __future__ import annotations

from itertools import pairwise

from tests.kubernetes.release import HERE, kubectl, until

TRAFFIC = ("/opt/ddq/bin/python", "/client/traffic.py")
POD = """
apiVersion: v1
kind: Pod
metadata: { name: producer }
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers:
    - name: producer
      image: ddq:local
      imagePullPolicy: Never
      command: [/opt/ddq/bin/python, /client/traffic.py, produce]
      resources: { requests: { cpu: 200m } }
      volumeMounts: [{ name: client, mountPath: /client }]
  volumes: [{ name: client, secret: { secretName: client } }]
"""


class Producer:
    """Starts the pod. Nothing consumes between two checks, so a fault meets a backlog."""

    def __init__(self, secrets):
        files = (secrets / "ca.pem", secrets / "shop.token", HERE / "traffic.py")
        kubectl("create", "secret", "generic", "client", *(f"--from-file={path}" for path in files))
        kubectl("create", "--filename", "-", stdin=POD)
        self._checked_count = 0
        self._delivered = set()

    def delete(self):
        kubectl("delete", "pod/producer", "secret/client")

    def _confirmed(self):
        lines = (line.split() for line in kubectl("logs", "producer").splitlines())
        return [(words[1], float(words[2])) for words in lines if words[:1] == ["confirmed"]]

    def wait_for_writes(self):
        """Return when 20 more tasks are confirmed."""
        wanted_count = len(until(self._confirmed)) + 20

        def has_written():
            assert len(self._confirmed()) >= wanted_count, "no writes are confirmed"

        until(has_written)

    def check_delivery(self):
        """Consume the tasks confirmed since the last check; return their count and longest gap."""
        self.wait_for_writes()
        confirmed = dict(self._confirmed()[self._checked_count :])
        self._checked_count += len(confirmed)
        consume = ("exec", "--stdin", "producer", "--", *TRAFFIC, "consume")
        self._delivered |= set(
            kubectl(*consume, stdin=" ".join(confirmed.keys() - self._delivered)).split()
        )
        lost = sorted(confirmed.keys() - self._delivered, key=int)
        assert not lost, f"{len(lost)} of {len(confirmed)} confirmed tasks were not delivered"
        return len(confirmed), max(
            later - earlier for earlier, later in pairwise(confirmed.values())
        )
