"""Each RPC, and which of its errors stay true after an attempt whose outcome is unknown.

A rejection shows only that its own attempt had no effect. An earlier attempt may have taken effect
and lost its reply, or may still be in flight. So after such an attempt every error of a mutation
becomes OutcomeUnknown, unless no attempt of the request can have caused it. These errors would
otherwise deny an effect that took place:

    Enqueue     TASK_ID_CONFLICT: it was created, and another request replaced it since.
                TOPIC_FULL: the task was created, and has been replaced or has finished since; or
                the first attempt arrives when there is room again.
    Retrieve    any: leases may have been granted that no client knows of.
    Ack         LEASE_LOST: it was acknowledged, and the finished id enqueued again since.
    RunAgain    LEASE_LOST: it took effect, and the store has forgotten the request since.
    Nack        LEASE_LOST: it took effect, and the next worker holds the task by now.
    Release     LEASE_LOST: the same.
    Snooze      LEASE_LOST: the same.
    Cancel      TASK_LEASED: the first attempt arrives when a newer task has the id.
                TASK_NOT_FOUND: it was cancelled, and the topic deleted since.
    Reschedule  REVISION_MISMATCH: the first attempt made the revision. TASK_LEASED: it was made
                due at once, and a worker has it.
    CreateTopic TOPIC_EXISTS: it was created, and another request changed its settings since.
    UpdateTopic REVISION_MISMATCH: the first attempt made the revision.
    DeleteDeadTask  TASK_NOT_FOUND, REVISION_MISMATCH: the first attempt ended it.

Two kinds of errors do stay true. INVALID_ARGUMENT follows from the request alone: every attempt
gets it. For Extend, LEASE_LOST and NOT_FOUND stay true: an invalid token never becomes valid again,
so any time that an earlier attempt added is void.

The store records the rejections of Cancel and Reschedule, and gives the same rejection to a late
attempt. Such an error stays true if its ``covers_ms`` reaches back to the first attempt, and a
server has responded to every attempt.

One error becomes a success instead: TASK_ID_CONFLICT with ``same_content``. The task that the
unknown attempt may have created is there, and has been cancelled or purged or has died since.

A read changes nothing, so its errors are always what they say.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

from google.protobuf.message import Message
from grpc_health.v1.health_pb2 import HealthCheckResponse

from ddq.errors import DdqError, InvalidArgument, LeaseLost, NotFound
from ddq.v1 import delay_queue_admin_service_pb2 as admin_pb
from ddq.v1 import delay_queue_service_pb2 as pb


@dataclass(frozen=True)
class Rpc[A: Message]:
    """A unary RPC and its retry rules.

    Attributes:
        reply: the class of its response.
        mutates: it may have an effect.
        stays_true: errors that hold for the whole request, whatever its other attempts did.
    """

    name: str
    reply: type[A]
    mutates: bool = True
    stays_true: tuple[type[DdqError], ...] = (InvalidArgument,)

    @cached_property
    def service(self) -> str:
        """The full name of the RPC's service."""
        (service,) = self.reply.DESCRIPTOR.file.services_by_name.values()
        return str(service.full_name)


ENQUEUE = Rpc("Enqueue", pb.EnqueueResponse)
RETRIEVE = Rpc("Retrieve", pb.RetrieveResponse)
ACK = Rpc("Ack", pb.AckResponse)
RUN_AGAIN = Rpc("RunAgain", pb.RunAgainResponse)
NACK = Rpc("Nack", pb.NackResponse)
EXTEND = Rpc("Extend", pb.ExtendResponse, stays_true=(InvalidArgument, LeaseLost, NotFound))
RELEASE = Rpc("Release", pb.ReleaseResponse)
SNOOZE = Rpc("Snooze", pb.SnoozeResponse)
CANCEL = Rpc("Cancel", pb.CancelResponse)
CANCEL_BY_KEY = Rpc("CancelByKey", pb.CancelByKeyResponse)
RESCHEDULE = Rpc("Reschedule", pb.RescheduleResponse)
GET_TASK = Rpc("GetTask", pb.GetTaskResponse, mutates=False)
LIST_TASKS = Rpc("ListTasks", pb.ListTasksResponse, mutates=False)

CREATE_TOPIC = Rpc("CreateTopic", admin_pb.CreateTopicResponse)
GET_TOPIC = Rpc("GetTopic", admin_pb.GetTopicResponse, mutates=False)
LIST_TOPICS = Rpc("ListTopics", admin_pb.ListTopicsResponse, mutates=False)
UPDATE_TOPIC = Rpc("UpdateTopic", admin_pb.UpdateTopicResponse)
DELETE_TOPIC = Rpc("DeleteTopic", admin_pb.DeleteTopicResponse)
PAUSE_TOPIC = Rpc("PauseTopic", admin_pb.PauseTopicResponse)
RESUME_TOPIC = Rpc("ResumeTopic", admin_pb.ResumeTopicResponse)
PURGE_TOPIC = Rpc("PurgeTopic", admin_pb.PurgeTopicResponse)
LIST_DEAD_TASKS = Rpc("ListDeadTasks", admin_pb.ListDeadTasksResponse, mutates=False)
REDRIVE_DEAD_TASKS = Rpc("RedriveDeadTasks", admin_pb.RedriveDeadTasksResponse)
DELETE_DEAD_TASK = Rpc("DeleteDeadTask", admin_pb.DeleteDeadTaskResponse)
DELETE_DEAD_TASKS = Rpc("DeleteDeadTasks", admin_pb.DeleteDeadTasksResponse)
GET_TOPIC_STATS = Rpc("GetTopicStats", admin_pb.GetTopicStatsResponse, mutates=False)
LIST_TRANSITIONS = Rpc("ListTransitions", admin_pb.ListTransitionsResponse, mutates=False)
LIST_WORKERS = Rpc("ListWorkers", admin_pb.ListWorkersResponse, mutates=False)
DESCRIBE_TOPICS = Rpc("DescribeTopics", admin_pb.DescribeTopicsResponse, mutates=False)
GET_STORE_STATUS = Rpc("GetStoreStatus", admin_pb.GetStoreStatusResponse, mutates=False)
CHECK_HEALTH = Rpc("Check", HealthCheckResponse, mutates=False)
