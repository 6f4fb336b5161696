-- registry: reads or changes the topic registry, the hash ddq:topics that maps each topic's name to its uid,
-- revision and settings.
-- prelude: clock (this script does not use a shard's keys)
-- flags: allow-oom
-- keys: ddq:topics, and ddq:confirmed:{ddq:topics} in the same Cluster slot for the registry's own state
-- argv: action            to read: 'get', 'many', 'page', 'version', 'bookmark'. To change a topic: 'create',
-- argv:                   'update', 'delete', 'catch_up', and for a restore 'reserve' (create) and 'activate'
-- argv:                   (update). Others: 'accept_rollback', 'set_bookmark', and 'open', which sets the store's
-- argv:                   format and then acts as 'version'
-- argv: name              the topic's name; for a bookmark, the name of the command that stores its progress;
-- argv:                   else ''
-- argv: random            8 random bytes that tag a change to a topic, and end the uid of a new topic
-- argv: expected          update, activate, catch_up, delete: the revision that the topic must have. page: the
-- argv:                   page size. accept_rollback: the new recovery number
-- argv: document          create, reserve, update, activate: the settings as JSON, stored unparsed. page: the
-- argv:                   cursor, '0' for the first page. catch_up: the topic uid that a shard has.
-- argv:                   set_bookmark: the topic at which the command resumes, or ''
-- argv: not_after_ms      a change to a topic is rejected after this time; 0 for no limit
-- argv: process           for detecting lost writes: the calling process's name, or '' to skip the check
-- argv: acked             this process's call count in the last reply that replicas confirmed
-- argv: confirmed         'RECOVERY STORE_MS CHANGE_COUNTER', taken from the last confirmed reply
-- argv: clock_ms          the caller's clock
-- argv: names             many: up to 1,000 topic names. catch_up: the settings revision that the shard has.
-- argv:                   activate: optionally the record of the restore, stored unparsed
-- returns: {status, value, {process's call count, recovery number, time of the call count, change
-- returns:   counter '#', 1 if a detected loss is not yet accepted or else 0}}
-- returns:   value        the topic's current record, or '' if there is none. many: {record or nil ...}. page:
-- returns:                {cursor, name, record ...}. version: {change counter, tag of the last change, number
-- returns:                of topics}. bookmark: the topic's name
-- returns:   OK           the action succeeded
-- returns:   EXISTS       create, reserve: the name is in use
-- returns:   REVISION     the topic does not have the expected revision, or does not exist
-- returns:   EXPIRED      the call arrived after not_after_ms; no topic changed
-- returns:   ROLLBACK     the store has lost confirmed writes, and no operator has accepted the loss
-- returns:   FORMAT       the store has a newer format; nothing changed
-- returns:   MALFORMED    a key or the topic's record is damaged
local FORMAT = 5 -- as in prelude/control.lua
local key, confirmed = KEYS[1], KEYS[2]
local action, name, random, expected, document = unpack(ARGV)
local not_after_ms = tonumber(ARGV[6] or 0)

local function refuse(status, detail)
  -- Do a dummy write, so that WAIT also confirms a rejection (see refuse() in prelude/control.lua). Use pcall,
  -- because the reason for the rejection may be that this key has the wrong type.
  redis.pcall('HSET', confirmed, 'refused', 1)
  redis.pcall('HDEL', confirmed, 'refused')
  return { status, detail }
end

-- Check the format first, because a newer format may have other fields and key types.
local known = redis.pcall('HMGET', confirmed, 'recovery', 'lost', 'names_removed_ms', 'format')
local format = tonumber(known[4] or 0) or 0
if format > FORMAT then return refuse('FORMAT', 'the store has format ' .. format) end
for _, each in ipairs(KEYS) do
  local kind = redis.call('TYPE', each).ok
  if kind ~= 'none' and kind ~= 'hash' then
    return refuse('MALFORMED', each .. ' is a ' .. kind .. ', not a hash')
  end
end
local ordinal = tonumber(redis.call('HGET', key, '#') or 0)
if not ordinal or ordinal < 0 or ordinal > 9007199254740991 or ordinal ~= math.floor(ordinal) then
  return refuse('MALFORMED', key .. ' field # is not a whole number')
end
local record = redis.call('HGET', key, name) or ''
if record ~= '' and #record < 24 then
  return refuse('MALFORMED', key .. ' field ' .. name .. ' is too short')
end
local PROCESS_KEPT_MS = 7200000
local process, acked = ARGV[7] or '', tonumber(ARGV[8] or 0)
local recovery = tonumber(known[1] or 0) or 0
-- `recovery` grows each time an operator accepts a loss of confirmed writes. Detecting a loss stores a higher
-- number, `needed`, and calls are rejected until accept_rollback raises `recovery` to it. 0 means no loss.
local needed = tonumber(known[2] or 0) or 0
local process_count, process_ms = 0, 0
if process ~= '' then
  -- Detect lost writes as find_rollback() in prelude/control.lua does. A store that has lost the registry looks
  -- like a new, empty store, and its topics must not be recreated without anyone noticing.
  local seen = redis.call('HGET', confirmed, 'p:' .. process)
  process_count = seen and tonumber(seen:match('^%d+')) or 0
  -- The registry is served even if the store's clock is wrong, so one wrong clock must not make a process's
  -- call counter look old. Stamp the counter with the later of the two clocks, and expire it by the earlier.
  local clock_ms, store_ms = tonumber(ARGV[10]), now_ms()
  process_ms = math.max(store_ms, clock_ms)
  local removed_ms = tonumber(known[3] or 0) or 0
  if acked > process_count then
    local known_recovery, confirmed_ms, changes = ARGV[9]:match('^(%d+) (%d+) (%d+)$')
    local expired = not seen and ordinal >= tonumber(changes)
      and tonumber(confirmed_ms) <= math.max(removed_ms, process_ms - PROCESS_KEPT_MS)
    if not expired and recovery <= tonumber(known_recovery) then
      redis.call('HSET', confirmed, 'lost', string.format('%.0f', math.max(needed, known_recovery + 1)))
      return refuse('ROLLBACK', string.format(
        'process %s has had %.0f calls confirmed on %s, the store knows of %.0f',
        process, acked, key, process_count))
    end
    process_count = acked
  end
  -- Some actions must work before an operator accepts a loss of writes. A server needs 'open' to start, and
  -- an embedded store can be repaired only while its server runs. A backup must be restored before the loss is
  -- accepted, or producers would recreate its topics first.
  local allowed = { open = true, version = true, reserve = true, activate = true, accept_rollback = true }
  if recovery < needed and not allowed[action] then
    return refuse('ROLLBACK', 'detected earlier on ' .. key .. ', and not accepted yet')
  end
  if not seen then
    local cursor = (redis.call('HGET', confirmed, 'names_cursor') or '0'):match('^%d+$') or '0'
    local page = redis.call('HSCAN', confirmed, cursor, 'COUNT', 64)
    redis.call('HSET', confirmed, 'names_cursor', page[1])
    local fields = page[2]
    for i = 1, #fields, 2 do
      local used_ms = fields[i]:sub(1, 2) == 'p:' and tonumber(fields[i + 1]:match(' (%d+)$') or 0)
      if used_ms and used_ms < math.min(store_ms, clock_ms) - PROCESS_KEPT_MS then
        redis.call('HDEL', confirmed, fields[i])
        removed_ms = math.max(removed_ms, used_ms)
        redis.call('HSET', confirmed, 'names_removed_ms', string.format('%.0f', removed_ms))
      end
    end
  end
  process_count = process_count + 1
  redis.call('HSET', confirmed, 'p:' .. process, string.format('%.0f %.0f', process_count, process_ms))
end
local changes = ordinal -- value of the registry's change counter, the field '#', after this script
local function reply(status, value)
  return { status, value, { process_count, recovery, process_ms, changes, recovery < needed and 1 or 0 } }
end

-- The shards that this release creates or migrates have its format, so the store must say so. ddq 0.10.0 allows
-- only the features of the store's format.
local creates = action == 'create' or action == 'reserve'
if format < FORMAT and (creates or action == 'open') then redis.call('HSET', confirmed, 'format', FORMAT) end
if action == 'open' then action = 'version' end
local revision = record ~= '' and struct.unpack('>I8', record, 17) or 0

-- Reads also write, so that WAIT confirms that this node is still the master (see begin() in
-- prelude/control.lua).
if action == 'get' or action == 'many' or action == 'page' or action == 'version' then
  redis.call('HSET', key, '#', ordinal)
end
if action == 'get' then return reply('OK', record) end
if action == 'many' then
  return reply('OK', redis.call('HMGET', key, unpack(ARGV, 11)))
end
if action == 'page' then
  local page = redis.call('HSCAN', key, document, 'COUNT', tonumber(expected))
  local entries = { page[1] }
  for _, entry in ipairs(page[2]) do entries[#entries + 1] = entry end
  return reply('OK', entries)
end
if action == 'version' then
  -- After a failover, the old and the new master can reach the same change count with different changes. The
  -- random tag of the last change tells them apart.
  return reply('OK', {
    ordinal, redis.call('HGET', confirmed, 'version_tag') or '', redis.call('HLEN', key) - 1,
  })
end
if action == 'accept_rollback' then
  -- Accept the loss of confirmed writes by raising the recovery number, as accept_rollback.lua does for a
  -- shard.
  recovery = math.max(recovery + 1, tonumber(expected), needed)
  redis.call('HDEL', confirmed, 'lost')
  redis.call('HSET', confirmed, 'recovery', string.format('%.0f', recovery))
  return reply('OK', '')
end
if action == 'bookmark' then return reply('OK', redis.call('HGET', confirmed, 'bookmark:' .. name) or '') end
if action == 'set_bookmark' then
  redis.call('HSET', confirmed, 'bookmark:' .. name, document)
  return reply('OK', '')
end
-- The field '#', which is not a valid topic name, counts the registry's changes and supplies uids and
-- revisions. A recreated topic therefore has a greater uid than its predecessor, so a shard can tell which
-- caller is outdated. The two also never share a revision; otherwise a stalled deletion of the old topic could
-- remove the new topic.
local is_expired = not_after_ms > 0 and now_ms() > not_after_ms
changes = ordinal + 1
redis.call('HSET', key, '#', changes)
if is_expired then return reply('EXPIRED', record) end
if creates then
  if record ~= '' then return reply('EXISTS', record) end
  -- Backups carry this id, which tells a store that lost everything from the store that was saved.
  if not redis.call('HGET', confirmed, 'store_id') then redis.call('HSET', confirmed, 'store_id', random) end
  record = struct.pack('>I8', ordinal + 1) .. random
    .. struct.pack('>I8', ordinal + 1) .. document
  redis.call('HSET', key, name, record)
  redis.call('HSET', confirmed, 'version_tag', random)
  redis.call('PUBLISH', 'ddq:hints', 'topic ' .. name .. ' 0')
  return reply('OK', record)
end

if revision ~= tonumber(expected) or record == '' then return reply('REVISION', record) end
redis.call('HSET', confirmed, 'version_tag', random)
if action == 'update' or action == 'activate' then
  if action == 'activate' then redis.call('PUBLISH', 'ddq:hints', 'topic ' .. name .. ' 0') end
  if ARGV[11] then redis.call('HSET', confirmed, 'restored:' .. name, ARGV[11]) end
  record = record:sub(1, 16) .. struct.pack('>I8', ordinal + 1) .. document
  redis.call('HSET', key, name, record)
  return reply('OK', record)
end
if action == 'catch_up' then
  -- A failover lost the registry's last changes, but a shard still has them. Adopt the shard's topic uid and
  -- move the change counter past the shard's revision, so that the shard accepts the registry's settings again.
  ordinal = math.max(ordinal, tonumber(ARGV[11]), (struct.unpack('>I8', document)))
  record = document .. struct.pack('>I8', ordinal + 1) .. record:sub(25)
  changes = ordinal + 1
  redis.call('HSET', key, '#', changes, name, record)
  return reply('OK', record)
end
redis.call('HDEL', key, name)
redis.call('PUBLISH', 'ddq:hints', 'gone ' .. name .. ' 0')
return reply('OK', '')
