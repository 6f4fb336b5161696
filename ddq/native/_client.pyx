# cython: language_level=3, boundscheck=False, wraparound=False
"""Compiled twins of what a client does for each task; see ddq/native/__init__.py.

Each function has the name, the arguments and the result of a Python function, which describes it.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.datetime cimport (
    datetime,
    datetime_new,
    import_datetime,
    timedelta,
    timedelta_days,
    timedelta_microseconds,
    timedelta_new,
    timedelta_seconds,
)
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp

from ddq.native.protobuf cimport (
    FIXED64,
    LENGTH,
    VARINT,
    Reader,
    field,
    has_more,
    map_field,
    read_part,
    read_varint,
    reader_of,
    size_of_varint,
    skip,
    text_field,
    write_bytes,
    write_tag,
    write_varint,
)

from datetime import UTC

cdef extern from "Python.h":
    const char* PyUnicode_AsUTF8AndSize(object text, Py_ssize_t* size) except NULL
    object PyUnicode_DecodeASCII(const char* text, Py_ssize_t size, const char* errors)
    int PyFloat_Pack8(double value, char* at, int little_endian) except -1
    # As object.__setattr__, which also sets the fields of a frozen dataclass.
    int put "PyObject_GenericSetAttr"(object target, object name, object value) except -1

cdef enum:
    SECONDS_PER_DAY = 86_400
    NANOS_PER_MICROSECOND = 1_000
    # The tags and lengths of an item, its schedule, and the field on_conflict.
    ITEM_MAX_BYTES = 96

import_datetime()

cdef object EPOCH = datetime_new(1970, 1, 1, 0, 0, 0, 0, UTC)
cdef int64_t LATEST_S = 253_402_300_799


def uuid7_of(uint64_t now_ms, bytes random):
    return uuid7_text(now_ms, <const uint8_t*>PyBytes_AS_STRING(random))


cdef object uuid7_text(uint64_t now_ms, const uint8_t* given):
    cdef uint8_t value[16]
    cdef char text[36]
    cdef const char* digits = b"0123456789abcdef"
    cdef int position, at = 0
    for position in range(6):
        value[position] = <uint8_t>(now_ms >> 8 * (5 - position))
    for position in range(10):
        value[6 + position] = given[position]
    value[6] = value[6] & 0x0F | 0x70
    value[8] = value[8] & 0x3F | 0x80
    for position in range(16):
        if position == 4 or position == 6 or position == 8 or position == 10:
            text[at] = c"-"
            at += 1
        text[at] = digits[value[position] >> 4]
        text[at + 1] = digits[value[position] & 15]
        at += 2
    return PyUnicode_DecodeASCII(text, 36, NULL)


cpdef bytes optional_fields(headers, retry_policy, options):
    if Item is None:
        complete()
    cdef Py_ssize_t known_count = 0
    try:
        data = map_field(3, <dict?>headers)
        if retry_policy is not None:
            data += policy_field(retry_policy)
        for name, number, kind in OPTION_ROWS:
            known_count += name in options
            if (value := options.get(name)) is not None:
                data += option_field(number, kind, value)
    except (AttributeError, TypeError, ValueError, OverflowError):
        return None
    return data if known_count == len(options) else None


cdef bytes option_field(int number, kind, value):
    cdef uint8_t part[16]
    if kind is NAME:
        return text_field(number, value)
    if kind is DURATION:
        return span_field(number, value)
    if type(value) is not int:
        raise TypeError
    return part[: write_varint(write_tag(part, number, VARINT), <uint32_t>value) - part]


cdef bytes policy_field(policy):
    # Only exact types: protobuf decides what becomes of others, such as True.
    cdef uint8_t part[16]
    cdef bytes data = b""
    if type(policy) is not RetryPolicy:
        raise TypeError
    if (value := policy.max_attempts) is not None:
        if type(value) is not int:
            raise TypeError
        data = part[: write_varint(write_tag(part, 1, VARINT), <uint32_t>value) - part]
    for number, value in ((2, policy.initial_backoff), (3, policy.max_backoff)):
        if value is not None:
            data += span_field(number, value)
    for number, value in ((4, policy.multiplier), (5, policy.jitter)):
        if type(value) is float or type(value) is int:
            PyFloat_Pack8(value, <char*>write_tag(part, number, FIXED64), True)
            data += part[:9]
        elif value is not None:
            raise TypeError
    return field(6, data) if data else b""


cdef bytes span_field(int number, value):
    cdef uint8_t span[32]
    cdef Py_ssize_t size = write_span(span, value) if type(value) is timedelta else -1
    if size < 0:
        raise ValueError
    return field(number, span[:size])


def plain_item(task_id, payload, delay, due, bytes optional=b""):
    # Not "str task_id": Cython refuses a StrEnum there.
    if not isinstance(task_id, str) or type(payload) is not bytes or optional is None:
        return None
    if delay is not None and due is not None:
        return None
    cdef Py_ssize_t id_size, payload_size = PyBytes_GET_SIZE(payload)
    cdef const char* text
    try:
        text = PyUnicode_AsUTF8AndSize(task_id, &id_size)
    except UnicodeEncodeError:
        return None
    cdef uint8_t when[32]
    cdef Py_ssize_t when_size = 0
    cdef int when_field = 4
    if due is not None:
        when_field = 5
        if not isinstance(due, datetime) or (due.tzinfo is not UTC and due.utcoffset() is None):
            return None
        delay = due - EPOCH
    # The fields are read from the memory of a timedelta: a number there gives a random delay.
    if delay is not None and not isinstance(delay, timedelta):
        return None
    # A subclass can override the fields. The digest of a task with optional fields has their values.
    if optional and delay is not None and type(delay) is not timedelta:
        return None
    if due is not None:
        if <int64_t>timedelta_days(delay) * SECONDS_PER_DAY > LATEST_S - SECONDS_PER_DAY:
            return None
    if delay is not None:
        when_size = write_span(when, delay)
        if when_size < 0:
            return None

    cdef Py_ssize_t task_size = len(optional)
    if id_size:
        task_size += 1 + size_of_varint(id_size) + id_size
    if payload_size:
        task_size += 1 + size_of_varint(payload_size) + payload_size
    if delay is not None:
        task_size += 2 + when_size
    cdef Py_ssize_t item_size = 1 + size_of_varint(task_size) + task_size + 2
    cdef bytes data = PyBytes_FromStringAndSize(
        NULL, 1 + size_of_varint(item_size) + item_size
    )
    cdef uint8_t* at = <uint8_t*>PyBytes_AS_STRING(data)
    at = write_varint(write_tag(at, 2, LENGTH), item_size)
    at = write_varint(write_tag(at, 1, LENGTH), task_size)
    if id_size:
        at = write_bytes(write_varint(write_tag(at, 1, LENGTH), id_size), text, id_size)
    if payload_size:
        at = write_varint(write_tag(at, 2, LENGTH), payload_size)
        at = write_bytes(at, PyBytes_AS_STRING(payload), payload_size)
    if delay is not None:
        at = write_varint(write_tag(at, when_field, LENGTH), when_size)
        at = write_bytes(at, when, when_size)
    at = write_bytes(at, PyBytes_AS_STRING(optional), len(optional))
    write_varint(write_tag(at, 2, VARINT), 1)
    return data


def single_item(topic, task_id, payload, delay, due, uint64_t now_ms, bytes random, optional=b""):
    return item_of(topic, task_id, payload, delay, due, now_ms, PyBytes_AS_STRING(random), optional)


cdef object item_of(topic, task_id, payload, delay, due, uint64_t now_ms, const char* random, optional):
    if Item is None:
        complete()
    if task_id is None:
        task_id = uuid7_text(now_ms, <const uint8_t*>random)
    data = plain_item(task_id, payload, delay, due, optional) if task_id else None
    if data is None:
        return None
    item = new(Item)
    put(item, "topic", topic)
    put(item, "id", task_id)
    put(item, "message", data)
    put(item, "size_bytes", len(data))
    put(item, "request_id", None)
    return item


def plain_items(topic, tasks, uint64_t now_ms, bytes random):
    if Item is None:
        complete()
    cdef list items = []
    cdef Py_ssize_t position = 0
    for task in tasks:
        items.append(item_of(
            topic, task.id, task.payload, task.delay, task.due,
            now_ms, PyBytes_AS_STRING(random) + position, optional_fields_of(task),
        ))
        position += 10
    return items


cdef bytes optional_fields_of(task):
    cdef dict options = {}
    for name, default in OTHER_FIELDS:
        if (value := getattr(task, name)) is not default:
            options[name] = value
    if not options and not task.headers:
        return b""
    return optional_fields(task.headers, options.pop("retry_policy", None), options)


cdef Py_ssize_t write_span(uint8_t* at, delay) except -2:
    # A Duration, or the same fields of a Timestamp; -1 if it is negative.
    cdef uint8_t* begin = at
    cdef int64_t seconds = <int64_t>timedelta_days(delay) * SECONDS_PER_DAY + timedelta_seconds(delay)
    cdef int64_t nanos = <int64_t>timedelta_microseconds(delay) * NANOS_PER_MICROSECOND
    if seconds < 0:
        return -1
    if seconds:
        at = write_varint(write_tag(at, 1, VARINT), seconds)
    if nanos:
        at = write_varint(write_tag(at, 2, VARINT), nanos)
    return at - begin


# The modules that this one is imported by are complete when the first task is described.
cdef object new = object.__new__
cdef object Item = None
cdef object ItemResult, DdqError, Enqueued, known_states, full_state, read_receipt
cdef object RetryPolicy, NAME, DURATION
cdef tuple OTHER_FIELDS
cdef list OPTION_ROWS


cdef int complete() except -1:
    global Item, ItemResult, DdqError, Enqueued, OTHER_FIELDS, known_states, full_state, read_receipt
    global RetryPolicy, OPTION_ROWS, NAME, DURATION
    from ddq.client.codec import batch
    from ddq.client.codec.tasks import receipt_of, task_state
    from ddq.client.types import Enqueued, ItemResult, RetryPolicy
    from ddq.errors import DdqError
    from ddq.task import STATES
    from ddq.task_options import OPTIONS, Kind
    from ddq.v1.task_pb2 import TaskSpec

    fields = TaskSpec.DESCRIPTOR.fields_by_name
    OPTION_ROWS = [(each.name, fields[each.name].number, each.kind) for each in OPTIONS]
    NAME, DURATION = Kind.NAME, Kind.DURATION
    OTHER_FIELDS = batch.OTHER_FIELDS
    known_states, full_state, read_receipt = STATES, task_state, receipt_of
    # Last, because other threads take it for the sign that all are set.
    from ddq.client.codec.batch import Item

    return 0


def item_results(items, outcomes):
    if Item is None:
        complete()
    cdef list results = []
    for item, outcome in zip(items, outcomes, strict=True):
        failed = isinstance(outcome, DdqError)
        result = new(ItemResult)
        put(result, "id", item.id)
        put(result, "value", None if failed else outcome)
        put(result, "error", outcome if failed else None)
        results.append(result)
    return results


def enqueued_values(reply):
    if Item is None:
        complete()
    # The readers stand on these bytes, which have to live as long.
    cdef bytes data = reply.SerializeToString()
    cdef Reader message = reader_of(data)
    cdef list values = []
    cdef bytes receipt_bytes = None
    cdef object receipt = None
    cdef Reader answer, result, given
    cdef uint64_t tag
    cdef bint ok
    while has_more(&message):
        tag = read_varint(&message)
        if tag != (1 << 3 | LENGTH):
            skip(&message, tag)
            continue
        answer = read_part(&message)
        ok = True
        result.at = result.end = given.at = given.end = NULL
        while has_more(&answer):
            tag = read_varint(&answer)
            if tag == (1 << 3 | LENGTH):
                ok = is_ok(read_part(&answer))
            elif tag == (2 << 3 | LENGTH):
                result = read_part(&answer)
            elif tag == (3 << 3 | LENGTH):
                given = read_part(&answer)
            else:
                skip(&answer, tag)
        if not ok:
            values.append(None)
            continue
        if receipt_bytes is None or not is_same(receipt_bytes, given):
            receipt_bytes = <bytes>given.at[: given.end - given.at]
            receipt = read_receipt(receipt_bytes)
        values.append(enqueued(result, receipt))
    return values


cdef bint is_ok(Reader status) noexcept nogil:
    # The code is the first field, and left out where it is 0.
    return not has_more(&status) or read_varint(&status) != (1 << 3 | VARINT)


cdef bint is_same(bytes data, Reader part) noexcept:
    cdef Py_ssize_t size = part.end - part.at
    return PyBytes_GET_SIZE(data) == size and memcmp(PyBytes_AS_STRING(data), part.at, size) == 0


cdef object enqueued(Reader result, object receipt):
    cdef object id = "", state = None, revision = 0, incarnation = 0, due_time = None
    cdef bint created = False, is_successor = False
    cdef int number = 0
    cdef uint64_t tag
    cdef Reader part
    while has_more(&result):
        tag = read_varint(&result)
        if tag == (1 << 3 | LENGTH):
            part = read_part(&result)
            id = part.at[: part.end - part.at].decode()
        elif tag == (2 << 3 | VARINT):
            created = read_varint(&result) != 0
        elif tag == (3 << 3 | VARINT):
            number = <int>read_varint(&result)
        elif tag == (4 << 3 | VARINT):
            revision = read_varint(&result)
        elif tag == (5 << 3 | VARINT):
            incarnation = read_varint(&result)
        elif tag == (6 << 3 | LENGTH):
            due_time = moment(read_part(&result))
        elif tag == (7 << 3 | VARINT):
            is_successor = read_varint(&result) != 0
        else:
            skip(&result, tag)
    state = known_states.get(number)
    value = new(Enqueued)
    put(value, "id", id)
    put(value, "created", created)
    put(value, "state", full_state(number) if state is None else state)
    put(value, "revision", revision)
    put(value, "incarnation", incarnation)
    put(value, "due_time", due_time)
    put(value, "receipt", receipt)
    put(value, "is_successor", is_successor)
    return value


cdef object moment(Reader when):
    # A Timestamp to the microsecond.
    cdef int64_t seconds = 0, nanos = 0
    cdef uint64_t tag
    while has_more(&when):
        tag = read_varint(&when)
        if tag == (1 << 3 | VARINT):
            seconds = <int64_t>read_varint(&when)
        elif tag == (2 << 3 | VARINT):
            nanos = <int64_t>read_varint(&when)
        else:
            skip(&when, tag)
    return EPOCH + timedelta_new(
        <int>(seconds // SECONDS_PER_DAY),
        <int>(seconds % SECONDS_PER_DAY),
        <int>(nanos // NANOS_PER_MICROSECOND),
    )
