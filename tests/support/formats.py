"""Turns a shard back into format 1, so that a test can migrate tasks of its own choice."""

from ddq.store.schema.keys import unpack_id

INDEXES = ("tasks", "ready", "leases", "dead", "finished")
LEASE_LISTS = (b"retrieve", b"repeat", b"anonymous")


def _text(name):
    return unpack_id(name).encode() if len(name) == 17 and name[0] == 2 else name


def _request_field(field):
    kind, size, rest = field.split(b":", 2)
    return b":".join([kind, size, rest[: int(size)], _text(rest[int(size) + 1 :])])


def _request_value(field, value):
    kind = field.partition(b":")[0]
    if kind == b"expired":
        return value[:8] + _text(value[8:])
    if kind not in LEASE_LISTS:
        return value
    leases = b""
    while value:
        end = 2 + int.from_bytes(value[:2])
        name = _text(value[2:end])
        leases += len(name).to_bytes(2) + name + value[end : end + 16]
        value = value[end + 16 :]
    return leases


def make_format_1(client, shard):
    """Store each UUID of the shard as text. The payload records keep their layout."""
    writes = client.pipeline()
    for root in (*INDEXES, "request_expiry"):
        rename = _text if root in INDEXES else _request_field
        if entries := client.zrange(shard.key(root), 0, -1, withscores=True):
            writes.unlink(shard.key(root))
            writes.zadd(shard.key(root), {rename(name): score for name, score in entries})
    for root in ("payloads", "states", "requests"):
        fields = client.hgetall(shard.key(root))
        if root == "requests":
            fields = {_request_field(k): _request_value(k, v) for k, v in fields.items()}
        else:
            fields = {_text(name): value for name, value in fields.items()}
        if fields:
            writes.unlink(shard.key(root))
            writes.hset(shard.key(root), mapping=fields)
    writes.hset(shard.key("control"), "format", 1)
    writes.execute()
