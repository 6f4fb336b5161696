# cython: language_level=3, boundscheck=False, wraparound=False
"""Compiled twins of what the store does for each task of a batch; see ddq/native/__init__.py.

Each function has the name, the arguments and the result of a Python function, which describes it.
"""

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint8_t

from ddq.store.schema.options import NUMBER_BYTES, REPEATS_TOPIC
from ddq.store.schema.records import DIGEST_BYTES, pack_headers
from ddq.store.schema.types import Enqueued
from ddq.task import NO_OVERRIDES, STATES, NewTask, Outcome
from ddq.task_options import OPTIONS

cdef extern from "Python.h":
    const char* PyUnicode_AsUTF8AndSize(object text, Py_ssize_t* size) except NULL

cdef object new = tuple.__new__
cdef tuple DEFAULTS = tuple(NewTask._field_defaults.values())
cdef list OPTION_ROWS = [(each.tag, NUMBER_BYTES.get(each.kind), each.maximum) for each in OPTIONS]

cdef enum:
    UUID_CHARS = 36
    PACKED_BYTES = 17
    # The fields of a NewTask that have no default.
    REQUIRED_COUNT = 6
    OPTIONS_AT = 9
    POLICY_BYTES = 28


def task_arguments(tasks, any_task, pack_overrides=None):
    cdef list args = []
    cdef tuple fields
    policy = internal = last_overrides = None
    for task in tasks:
        fields = <tuple>task
        id, payload, headers, schedule, overrides, digest = (
            fields[0], fields[1], fields[2], fields[3], fields[4], fields[5]
        )
        options, terms = fields[OPTIONS_AT], b""
        has_terms = overrides is not NO_OVERRIDES or headers or options
        if not has_defaults(fields) or (has_terms and pack_overrides is None):
            args += any_task(task)
            continue
        if has_terms:
            if overrides is not last_overrides:
                policy, last_overrides = pack_overrides(overrides), overrides
                policy, internal = policy[:POLICY_BYTES], policy[POLICY_BYTES:]
            options = internal + options
            packed = pack_headers(headers) if headers else b""
            sizes = len(packed).to_bytes(4, "big") + len(options).to_bytes(2, "big")
            terms = policy + sizes + options + b"fail  0 " + digest[DIGEST_BYTES:]
            digest, payload = digest[:DIGEST_BYTES], packed + payload
        value_ms, absolute = <tuple>schedule
        args.append(packed_id(id))
        args.append(value_ms if absolute else f"+{<long long>value_ms}")
        args.append(digest)
        args.append(terms)
        args.append(payload)
    return args


cdef bint has_defaults(tuple task) except -1:
    cdef Py_ssize_t at
    for at in range(len(DEFAULTS)):
        if task[REQUIRED_COUNT + at] is not DEFAULTS[at] and REQUIRED_COUNT + at != OPTIONS_AT:
            return False
    return True


cdef object packed_id(id):
    # As ddq/store/schema/keys.py packs it.
    cdef Py_ssize_t size
    cdef const char* text = PyUnicode_AsUTF8AndSize(id, &size)
    cdef uint8_t packed[PACKED_BYTES]
    cdef int position, digits = 0, value
    cdef char each
    if size != UUID_CHARS:
        return "\x01" + id if size and 1 <= text[0] <= 2 else id
    packed[0] = 2
    for position in range(UUID_CHARS):
        each = text[position]
        if position == 8 or position == 13 or position == 18 or position == 23:
            if each != c"-":
                return "\x01" + id if 1 <= text[0] <= 2 else id
            continue
        if c"0" <= each <= c"9":
            value = each - c"0"
        elif c"a" <= each <= c"f":
            value = each - c"a" + 10
        else:
            return "\x01" + id if 1 <= text[0] <= 2 else id
        if digits % 2 == 0:
            packed[1 + digits // 2] = <uint8_t>(value << 4)
        else:
            packed[1 + digits // 2] |= <uint8_t>value
        digits += 1
    return PyBytes_FromStringAndSize(<char*>packed, PACKED_BYTES)


cdef list options_of(bytes block):
    # The value of each row of OPTIONS, as unpack_options reads it. None instead of the list if the
    # block is damaged, or has an option of a later version.
    cdef const uint8_t* at = block
    cdef const uint8_t* end = at + len(block)
    cdef Py_ssize_t size
    cdef list values = []
    if block.startswith(REPEATS_TOPIC):
        at += <Py_ssize_t>len(REPEATS_TOPIC)
    for tag, width, maximum in OPTION_ROWS:
        value, is_name = None, width is None
        if end - at >= 3 and at[0] == tag:
            size = number(at + 1, 2)
            at += 3
            if size > end - at or not (is_name or size == width and number(at, size) <= maximum):
                return None
            try:
                value = at[:size].decode() if is_name else number(at, size)
            except UnicodeDecodeError:
                return None
            at += size
        values.append(value)
    return values if at == end else None


def enqueue_outcomes(tasks, results, receipt, refuse):
    cdef list outcomes = []
    for task, result in zip(tasks, results):
        status, state, revision, incarnation, due_ms = result
        if status == b"CREATED" or status == b"EXISTS":
            value = new(Enqueued, (
                task[0], status == b"CREATED", STATES[state], revision, incarnation, due_ms
            ))
            outcomes.append(new(Outcome, (value, None, receipt)))
        else:
            outcomes.append(refuse(task, result))
    return outcomes
