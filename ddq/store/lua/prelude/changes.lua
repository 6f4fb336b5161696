-- Buffers a script's reads and writes. Changes are collected in memory and flushed by write_changes() with
-- about one command per key, because a single Redis command costs as much as all the Lua work for one task.
--
-- Redis does not roll back a script that fails. A script that fails before the flush has changed no task, and
-- the flush cannot fail halfway: key types are checked first, and a store that is out of memory rejects a
-- script before it starts.

-- Local aliases for globals that are used once per task: Lua looks up a global in a table on every access.
local ARGV = ARGV
local pack_bytes, unpack_bytes, byte, sub = struct.pack, struct.unpack, string.byte, string.sub
local pcall, tonumber = pcall, tonumber

-- The Redis type of each of the shard's keys, in the order of KEYS.
local KEY_TYPES = {
  'hash', 'zset', 'zset', 'zset', 'hash', 'hash', 'zset', 'zset', 'hash', 'zset', 'stream', 'zset', 'zset',
}
local CHUNK = 1000       -- most arguments sent in one command; Lua's unpack() fails at about 8,000
-- Cache of the payloads, states and requests hashes, including buffered writes: key -> field -> value. The
-- value is false if the field does not exist, and nil if it has not been read.
local hashes = { [KEYS[5]] = {}, [KEYS[6]] = {}, [KEYS[9]] = {} }
local changed_hashes = {}  -- hash key -> list of the fields to write, possibly with duplicates
local scores = {}          -- sorted set key -> member -> buffered score, or false to remove the member
local changed_sets = {}    -- sorted set key -> list of the members to write, possibly with duplicates
local entries = {}         -- buffered entries for the journal, the stream that logs state changes
local counts = {}          -- counter name -> amount that this script adds to the counter
local bulk_moves           -- buffered moves of a batch (see place_in_bulk); nil if there are none
local changed = false      -- true while there are buffered writes to flush

local function count(name, by)
  counts[name] = (counts[name] or 0) + by
end

local typed = {}           -- key -> true once the key is known to have the right type or not to exist

-- Aborts the script with a MALFORMED error if `key` has the wrong Redis type. Checks all keys if `key` is nil.
local function check_types(key)
  if key and typed[key] then return end
  for i, expected in ipairs(KEY_TYPES) do
    if not typed[KEYS[i]] and (not key or key == KEYS[i]) then
      local actual = redis.call('TYPE', KEYS[i]).ok
      if actual ~= 'none' and actual ~= expected then
        error('MALFORMED ' .. KEYS[i] .. ' is a ' .. actual .. ', not a ' .. expected .. ';', 0)
      end
      typed[KEYS[i]] = true
    end
  end
end

-- Runs a read command directly, so the result does not include buffered writes. If the command fails, the key's
-- type is checked, because Redis's own WRONGTYPE error does not name the key.
local function read(command, key, ...)
  local reply = redis.pcall(command, key, ...)
  if type(reply) == 'table' and reply.err then
    check_types(key)
    error(reply.err, 0)
  end
  typed[key] = true
  return reply
end

-- Returns a hash field, including buffered writes; false if the field does not exist.
local function get_field(key, field)
  local value = hashes[key][field]
  if value == nil then
    value = read('HGET', key, field)
    hashes[key][field] = value
  end
  return value
end

-- Buffers a write to a hash field. A value of false deletes the field.
local function set_field(key, field, value)
  hashes[key][field] = value
  local order = changed_hashes[key]
  if order then
    order[#order + 1] = field
  else
    changed_hashes[key], changed = { field }, true
  end
end

-- Buffers a write to a sorted set. `score` is a number or a numeric string; false removes the member.
local function set_score(key, member, score)
  local order = changed_sets[key]
  if order then
    order[#order + 1] = member
    scores[key][member] = score
  else
    changed_sets[key], scores[key], changed = { member }, { [member] = score }, true
  end
end

-- Returns a member's score, including buffered writes; false if the member is not in the sorted set.
local function get_score(key, member)
  local score = scores[key] and scores[key][member]
  if score == nil then score = read('ZSCORE', key, member) end
  return score
end

-- Buffers a journal entry. The arguments are those of XADD, starting with the stream's key.
local function add_entry(...)
  entries[#entries + 1], changed = { ... }, true
end

local function write_values(command, key, values)
  local count = #values
  for from = 1, count, CHUNK do
    redis.call(command, key, unpack(values, from, math.min(from + CHUNK - 1, count)))
  end
end

-- Flushes the buffered writes of one key. `set` and `remove` are the commands to use: HSET and HDEL, or ZADD
-- and ZREM. `score_first` is true for ZADD, which takes the score before the member.
local function write_members(key, order, values, set, remove, score_first)
  local sets, gone, count = {}, {}, 0
  local member_at, value_at = 1, 2
  if score_first then member_at, value_at = 2, 1 end
  for i = 1, #order do
    local member = order[i]
    local value = values[member]
    if value then
      sets[count + member_at], sets[count + value_at] = member, value
      count = count + 2
    else
      gone[#gone + 1] = member
    end
  end
  write_values(set, key, sets)
  write_values(remove, key, gone)
end

-- Flushes all buffered writes. The journal is written first, because XADD is the only command that can still
-- fail here: somebody may have set the stream's last id by hand.
local function write_changes()
  if not changed then return end
  for key in pairs(changed_hashes) do check_types(key) end
  for key in pairs(changed_sets) do check_types(key) end
  if bulk_moves then
    check_types(bulk_moves.to)
    if bulk_moves.from then check_types(bulk_moves.from) end
  end
  if entries[1] then check_types(entries[1][1]) end
  for _, entry in ipairs(entries) do redis.call('XADD', unpack(entry)) end
  -- Flush the bulk moves first, because any other change of the same task came later.
  if bulk_moves then
    local ids, times, values = bulk_moves.ids, bulk_moves.scores, bulk_moves.records
    write_values('HSET', bulk_moves.hash, values)
    -- Reuse the list for ZADD. Add the tasks in reverse order, which is faster: Redis stores a small sorted set
    -- as a list, and searches it from the front for the insertion point.
    local last = #values
    for at = 1, #ids do
      values[last - 1], values[last] = times[at], ids[at]
      last = last - 2
    end
    write_values('ZADD', bulk_moves.to, values)
    if bulk_moves.from then
      write_values('ZREM', bulk_moves.from, ids)
      count(bulk_moves.left, -#ids)
    end
    count(bulk_moves.entered, #ids)
    if bulk_moves.ends then write_values('HDEL', KEYS[5], ids) end
    bulk_moves = nil
  end
  for key, order in pairs(changed_hashes) do
    write_members(key, order, hashes[key], 'HSET', 'HDEL', false)
  end
  for key, order in pairs(changed_sets) do
    write_members(key, order, scores[key], 'ZADD', 'ZREM', true)
  end
  changed_hashes, scores, changed_sets, entries, changed = {}, {}, {}, {}, false
end

-- Flushes the buffered writes and then runs a command, so that the command sees the script's changes so far.
local function run(command, key, ...)
  if changed then write_changes() end
  return read(command, key, ...)
end
