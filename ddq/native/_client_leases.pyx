# cython: language_level=3, boundscheck=False, wraparound=False
"""Compiled twins of what a client does for each lease and each ack; see ddq/native/__init__.py.

Each function has the name, the arguments and the result of a Python function, which describes it.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.string cimport memcmp

from ddq.native.protobuf cimport (
    LENGTH,
    VARINT,
    Reader,
    has_more,
    read_part,
    read_varint,
    reader_of,
    size_of_varint,
    skip,
    write_bytes,
    write_tag,
    write_varint,
)

from datetime import UTC, datetime, timedelta

from ddq.client.codec import tasks as convert
from ddq.client.types import Lease
from ddq.v1 import delay_queue_service_pb2 as pb

cdef extern from "Python.h":
    const char* PyUnicode_AsUTF8AndSize(object text, Py_ssize_t* size) except NULL
    int PyObject_GenericSetAttr(object target, object name, object value) except -1

cdef object new = object.__new__
cdef object EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
cdef object LeasedTask = pb.LeasedTask
cdef object read_field = convert.lease_field

cdef enum:
    NANOS_PER_US = 1_000
    US_PER_S = 1_000_000
    # What a header counts beside its key and its value.
    HEADER_BYTES = 4


# Leases -----------------------------------------------------------------------------------------


@cython.no_gc
@cython.freelist(256)
cdef class Unread:
    """Reads the fields of a lease when they are asked for."""

    # What it holds refers to nothing else, so the garbage collector need not look at it.

    cdef bytes data
    cdef Py_ssize_t payload_at, payload_size
    cdef bint has_due_time, has_deadline, early
    cdef int64_t due_us, deadline_us
    cdef uint64_t attempt, max_attempts, key_limit
    cdef object message

    def __call__(self, str name):
        if name == "payload":
            return self.data[self.payload_at : self.payload_at + self.payload_size]
        if name == "early":
            return self.early
        if name == "attempt":
            return self.attempt
        if name == "is_last_attempt":
            return 0 < self.max_attempts <= self.attempt
        if name == "deadline":
            return EPOCH + timedelta(0, 0, self.deadline_us) if self.has_deadline else None
        if name == "due_time":
            return EPOCH + timedelta(0, 0, self.due_us) if self.has_due_time else None
        if name == "key_limit":
            return self.key_limit or None
        if self.message is None:
            self.message = LeasedTask.FromString(self.data)
        return read_field(self.message, name)


cdef int64_t moment_us(Reader moment) noexcept nogil:
    cdef int64_t seconds = 0, nanos = 0
    cdef uint64_t tag
    while has_more(&moment):
        tag = read_varint(&moment)
        if tag == (1 << 3 | VARINT):
            seconds = <int64_t>read_varint(&moment)
        elif tag == (2 << 3 | VARINT):
            nanos = <int64_t>read_varint(&moment)
        else:
            skip(&moment, tag)
    # A time beyond the range of datetime must not wrap around into that range.
    return min(seconds, 1LL << 40) * US_PER_S + nanos // NANOS_PER_US


cdef uint64_t max_attempts(Reader policy) noexcept nogil:
    cdef uint64_t count = 0, tag
    while has_more(&policy):
        tag = read_varint(&policy)
        if tag == (1 << 3 | VARINT):
            count = read_varint(&policy)
        else:
            skip(&policy, tag)
    return count


cdef Py_ssize_t header_bytes(Reader header) noexcept nogil:
    cdef Py_ssize_t size = HEADER_BYTES
    cdef Reader part
    cdef uint64_t tag
    while has_more(&header):
        tag = read_varint(&header)
        if tag & 7 != LENGTH:
            skip(&header, tag)
            continue
        part = read_part(&header)
        size += part.end - part.at
    return size


def leases_of_reply(reply):
    # The readers stand on these bytes, which have to live as long.
    cdef bytes data = reply.SerializeToString()
    cdef Reader message = reader_of(data)
    cdef Reader lease, rest, task, topic, id, token, payload, due_time
    cdef const uint8_t* shared = NULL
    cdef const uint8_t* start
    cdef const uint8_t* topic_at = NULL
    cdef Py_ssize_t shared_size = -1, topic_size = -1
    cdef uint64_t tag
    cdef int64_t content_bytes = 0, store_us = 0
    cdef bint has_store_time = False, failed = False
    cdef list leases = []
    cdef Unread unread
    expire_time = remaining = receipt = max_run = topic_text = topic_attempts = has_topics = None
    while has_more(&message):
        tag = read_varint(&message)
        if tag != (1 << 3 | LENGTH):
            skip(&message, tag)
            continue
        lease = read_part(&message)
        start = lease.at
        task.at = task.end = token.at = token.end = rest.at = NULL
        task.failed = False
        # In the order of their numbers, as the library has just written them: the task, its token,
        # and what leases of one script have in common.
        while has_more(&lease):
            rest.at = lease.at
            tag = read_varint(&lease)
            if tag == (1 << 3 | LENGTH):
                task = read_part(&lease)
            elif tag == (2 << 3 | LENGTH):
                token = read_part(&lease)
            else:
                break
            rest.at = lease.at
        topic.at = topic.end = id.at = id.end = payload.at = payload.end = due_time.at = NULL
        unread = Unread.__new__(Unread)
        unread.attempt = unread.max_attempts = unread.key_limit = 0
        unread.has_deadline = False
        while has_more(&task):
            tag = read_varint(&task)
            if tag == (1 << 3 | LENGTH):
                topic = read_part(&task)
            elif tag == (2 << 3 | LENGTH):
                id = read_part(&task)
            elif tag == (3 << 3 | LENGTH):
                payload = read_part(&task)
            elif tag == (4 << 3 | LENGTH):
                content_bytes += header_bytes(read_part(&task))
            elif tag == (9 << 3 | VARINT):
                unread.attempt = read_varint(&task)
            elif tag == (12 << 3 | LENGTH):
                due_time = read_part(&task)
            elif tag == (15 << 3 | LENGTH):
                unread.max_attempts = max_attempts(read_part(&task))
            elif tag == (17 << 3 | VARINT):
                content_bytes += <int64_t>read_varint(&task)
            elif tag == (20 << 3 | LENGTH):
                unread.has_deadline = True
                unread.deadline_us = moment_us(read_part(&task))
            elif tag == (24 << 3 | VARINT):
                unread.key_limit = read_varint(&task)
            else:
                skip(&task, tag)

        unread.data = <bytes>start[: lease.end - start]
        unread.payload_at = payload.at - start if payload.at != NULL else 0
        unread.payload_size = payload.end - payload.at
        unread.has_due_time = due_time.at != NULL
        unread.due_us = moment_us(due_time) if unread.has_due_time else 0
        if rest.at == NULL:
            rest.at = lease.end
        if lease.end - rest.at != shared_size or memcmp(rest.at, shared, shared_size):
            shared, shared_size = rest.at, lease.end - rest.at
            common = LeasedTask.FromString(<bytes>shared[:shared_size])
            expire_time = read_field(common, "expire_time")
            remaining = read_field(common, "remaining")
            receipt = read_field(common, "receipt")
            max_run = read_field(common, "max_run")
            topic_attempts = read_field(common, "topic_max_attempts")
            has_topics = read_field(common, "has_topic_attempts")
            store_time = common.receipt.store_time
            has_store_time = common.receipt.HasField("store_time")
            store_us = store_time.seconds * US_PER_S + store_time.nanos // NANOS_PER_US
        unread.early = unread.has_due_time and has_store_time and store_us < unread.due_us
        if topic.end - topic.at != topic_size or memcmp(topic.at, topic_at, topic_size):
            topic_at, topic_size = topic.at, topic.end - topic.at
            topic_text = topic.at[:topic_size].decode("utf-8") if topic_size else ""

        made = new(Lease)
        PyObject_GenericSetAttr(made, "topic", topic_text)
        PyObject_GenericSetAttr(
            made, "id", id.at[: id.end - id.at].decode("utf-8") if id.at != NULL else ""
        )
        PyObject_GenericSetAttr(
            made, "token", <bytes>token.at[: token.end - token.at] if token.at != NULL else b""
        )
        PyObject_GenericSetAttr(made, "expire_time", expire_time)
        PyObject_GenericSetAttr(made, "remaining", remaining)
        PyObject_GenericSetAttr(made, "receipt", receipt)
        PyObject_GenericSetAttr(made, "max_run", max_run)
        PyObject_GenericSetAttr(made, "topic_max_attempts", topic_attempts)
        PyObject_GenericSetAttr(made, "has_topic_attempts", has_topics)
        PyObject_GenericSetAttr(made, "_read", unread)
        leases.append(made)
        failed = failed or lease.failed or task.failed
    if failed or message.failed:
        # A field of a kind that no version of the messages has.
        leases = [convert.lease(each) for each in reply.tasks]
    return leases, content_bytes


# Acks -------------------------------------------------------------------------------------------


def ack_items(leases):
    cdef Py_ssize_t id_size, token_size, size
    cdef const char* text
    cdef bytes token, data
    cdef uint8_t* at
    cdef list items = []
    for lease in leases:
        id, token = lease.id, lease.token
        text = PyUnicode_AsUTF8AndSize(id, &id_size)
        token_size = PyBytes_GET_SIZE(token)
        size = size_of_part(id_size) + size_of_part(token_size)
        data = PyBytes_FromStringAndSize(NULL, 1 + size_of_varint(size) + size)
        at = write_varint(write_tag(<uint8_t*>PyBytes_AS_STRING(data), 2, LENGTH), size)
        at = write_part(at, 1, text, id_size)
        write_part(at, 2, PyBytes_AS_STRING(token), token_size)
        items.append(data)
    return b"".join(items)


cdef Py_ssize_t size_of_part(Py_ssize_t size) noexcept nogil:
    return 1 + size_of_varint(size) + size if size else 0


cdef uint8_t* write_part(uint8_t* at, int field, const void* data, Py_ssize_t size) noexcept nogil:
    if not size:
        return at
    return write_bytes(write_varint(write_tag(at, field, LENGTH), size), data, size)
