"""The client library: Client for asyncio, SyncClient for all else.

Errors are those of ddq.errors. Of a mutation OutcomeUnknown means that it may or may not have
taken effect; after any other error it certainly has not.
"""

# Few programs use these classes, which are slow to create. Python before 3.15 ignores this.
__lazy_modules__ = ["ddq.client.topic_types", "ddq.client.worker_types"]

from ddq.client.access import Access, AccessError
from ddq.client.aio import Client
from ddq.client.fork_guard import WrongProcessError
from ddq.client.rpc.clock import SystemTiming, Timing
from ddq.client.rpc.outcome import Backoff
from ddq.client.stream.lease_stream import LeaseStream, StreamSource
from ddq.client.stream.subscription import StreamCall
from ddq.client.sync import SyncClient
from ddq.client.topic_types import (
    DeadTasksDeleted,
    Redriven,
    ShardStats,
    StoreConnection,
    StoreMaster,
    StoreReplica,
    StoreSickNode,
    StoreStatus,
    TaskCounts,
    TaskEvents,
    Topic,
    TopicDetails,
    TopicSettings,
    TopicStats,
    Transition,
    TransitionPage,
)
from ddq.client.types import (
    Acked,
    Cancelled,
    DeadDeleted,
    Enqueued,
    Extended,
    ItemResult,
    KeyCancelled,
    Lease,
    LeaseRef,
    Nacked,
    NewTask,
    Page,
    RanAgain,
    Receipt,
    Released,
    Rescheduled,
    RetryPolicy,
    Snoozed,
    Task,
)
from ddq.client.worker_types import HeldTask, WorkerInfo, WorkerList
from ddq.config import UNLIMITED_ATTEMPTS
from ddq.errors import NoResult, ResultDropped, ResultMissing, TaskCancelled, TaskDead, TaskPending
from ddq.task import DropCause, Durability, FullKey, OnConflict, ResultStatus, TaskState

__all__ = [
    "UNLIMITED_ATTEMPTS",
    "Access",
    "AccessError",
    "Acked",
    "Backoff",
    "Cancelled",
    "Client",
    "DeadDeleted",
    "DeadTasksDeleted",
    "DropCause",
    "Durability",
    "Enqueued",
    "Extended",
    "FullKey",
    "HeldTask",
    "ItemResult",
    "KeyCancelled",
    "Lease",
    "LeaseRef",
    "LeaseStream",
    "Nacked",
    "NewTask",
    "NoResult",
    "OnConflict",
    "Page",
    "RanAgain",
    "Receipt",
    "Redriven",
    "Released",
    "Rescheduled",
    "ResultDropped",
    "ResultMissing",
    "ResultStatus",
    "RetryPolicy",
    "ShardStats",
    "Snoozed",
    "StoreConnection",
    "StoreMaster",
    "StoreReplica",
    "StoreSickNode",
    "StoreStatus",
    "StreamCall",
    "StreamSource",
    "SyncClient",
    "SystemTiming",
    "Task",
    "TaskCancelled",
    "TaskCounts",
    "TaskDead",
    "TaskEvents",
    "TaskPending",
    "TaskState",
    "Timing",
    "Topic",
    "TopicDetails",
    "TopicSettings",
    "TopicStats",
    "Transition",
    "TransitionPage",
    "WorkerInfo",
    "WorkerList",
    "WrongProcessError",
]
