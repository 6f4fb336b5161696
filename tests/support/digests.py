"""The digest that a server computes for a task."""

from ddq.base.entropy import SystemClock, SystemEntropy
from ddq.server.services.decode import TaskReader
from ddq.store.schema.records import DIGEST_BYTES
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1.task_pb2 import TaskSpec


def task_digest(topic: str, spec: TaskSpec) -> bytes:
    """Return the digest that a valid task is stored with."""
    reader = TaskReader(SystemClock(), SystemEntropy())
    return reader.new_task(pb.EnqueueRequest(topic=topic, task=spec)).digest[:DIGEST_BYTES]
