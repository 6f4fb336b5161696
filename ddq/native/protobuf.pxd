# The wire format of protobuf, as far as ddq's messages use it.
#
# A Reader stands on the bytes of one message. What it cannot read sets `failed`, and every read
# after that returns 0, so that a caller checks once, at the end.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.unicode cimport PyUnicode_AsUTF8String
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.string cimport memcpy

cdef enum:
    VARINT = 0
    FIXED64 = 1
    LENGTH = 2
    GROUP = 3
    END_GROUP = 4
    FIXED32 = 5
    TAG_BITS = 3


cdef struct Reader:
    const uint8_t* at
    const uint8_t* end
    bint failed


cdef inline Reader reader_of(bytes data) noexcept:
    cdef Reader reader
    reader.at = <const uint8_t*>PyBytes_AS_STRING(data)
    reader.end = reader.at + PyBytes_GET_SIZE(data)
    reader.failed = False
    return reader


cdef inline uint64_t read_varint(Reader* reader) noexcept nogil:
    cdef uint64_t value = 0
    cdef int shift = 0
    cdef uint8_t byte
    while reader.at < reader.end and shift < 64:
        byte = reader.at[0]
        reader.at += 1
        value |= <uint64_t>(byte & 0x7F) << shift
        if byte < 0x80:
            return value
        shift += 7
    reader.failed = True
    return 0


cdef inline Reader read_part(Reader* reader) noexcept nogil:
    # A string, bytes, or a message within this one.
    cdef Reader part
    cdef uint64_t size = read_varint(reader)
    if size > <uint64_t>(reader.end - reader.at):
        reader.failed = True
        size = 0
    part.at = reader.at
    part.end = reader.at + size
    part.failed = reader.failed
    reader.at = part.end
    return part


cdef inline void skip(Reader* reader, uint64_t tag) noexcept nogil:
    # A field that a newer version knows.
    cdef uint64_t kind = tag & 7
    cdef Py_ssize_t size = 8 if kind == FIXED64 else 4 if kind == FIXED32 else 0
    if kind == VARINT:
        read_varint(reader)
    elif kind == LENGTH:
        read_part(reader)
    elif kind == GROUP:
        # protobuf has parsed these bytes before, and limits how deep groups nest.
        tag = read_varint(reader)
        while tag & 7 != END_GROUP and not reader.failed:
            skip(reader, tag)
            tag = read_varint(reader)
    elif size and size <= reader.end - reader.at:
        reader.at += size
    else:
        reader.failed = True


cdef inline bint has_more(Reader* reader) noexcept nogil:
    return reader.at < reader.end and not reader.failed


cdef inline int size_of_varint(uint64_t value) noexcept nogil:
    cdef int size = 1
    while value >= 0x80:
        value >>= 7
        size += 1
    return size


cdef inline uint8_t* write_varint(uint8_t* at, uint64_t value) noexcept nogil:
    while value >= 0x80:
        at[0] = <uint8_t>(value | 0x80)
        at += 1
        value >>= 7
    at[0] = <uint8_t>value
    return at + 1


cdef inline uint8_t* write_tag(uint8_t* at, int field, int kind) noexcept nogil:
    return write_varint(at, field << TAG_BITS | kind)


cdef inline uint8_t* write_bytes(uint8_t* at, const void* data, Py_ssize_t size) noexcept nogil:
    memcpy(at, data, size)
    return at + size


cdef inline bytes field(int number, bytes value):
    cdef uint8_t head[16]
    cdef uint8_t* at = write_varint(write_tag(head, number, LENGTH), len(value))
    return PyBytes_FromStringAndSize(<char*>head, at - head) + value


cdef inline bytes text_field(int number, text):
    return field(number, PyUnicode_AsUTF8String(text))


cdef inline bytes map_field(int number, texts):
    return b"".join([
        field(number, text_field(1, key) + text_field(2, value)) for key, value in texts.items()
    ])
