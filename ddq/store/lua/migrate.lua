-- migrate: converts one batch of an older shard to the current storage format. It is the only script that accepts
-- such a shard.
-- flags: allow-oom
-- argv: policy            the topic's retry policy, packed by records.py; added to the shard's policy table
-- argv: limit             maximum number of index entries to convert
-- returns: {format, left}
-- returns:   format       the format that the shard's data had before this call
-- returns:   left         the number of index entries still to convert; 0 if the shard has the current format
--
-- Formats 3, 4 and 5 only added kinds of records, so a shard of format 2 or later just gets the new number.
-- Format 1 stores a UUID as text, so its tasks and request records are renamed to the packed form. Its wide payload
-- records are still valid.
--
-- The position is stored with each batch, so any process can continue. ddq 0.10.0 reads and advances the same
-- position, and serves a half-moved shard: it renames each task that it touches, so no text id can move into the
-- part already scanned.
local refusal = begin({ any_format = true, any_topic = true, while_deleting = true, any_clock = true })
if refusal then return refusal end
if not is_outdated() then return finish({ FORMAT, 0 }) end

-- The sorted sets to scan, in order. control.moving has the number of the set, the length of the score, and the
-- score and member of the last entry converted.
local INDEXES = { K.tasks, K.ready, K.leases, K.dead, K.finished, K.request_expiry }
local MOVING, MOVING_BYTES = '>BB', 2

local moving = control.moving or control.format < 2 and struct.pack(MOVING, 1, 0)
if not moving then
  local format = control.format
  set_control('format', FORMAT)
  return finish({ format, 0 })
end
local place, score_bytes = moving:byte(1, MOVING_BYTES)
local score = moving:sub(MOVING_BYTES + 1, MOVING_BYTES + (score_bytes or 0))
local member = moving:sub(MOVING_BYTES + 1 + #score)
if not INDEXES[place] or #score ~= score_bytes or score ~= '' and not tonumber(score) then
  return refuse('MALFORMED', K.control .. ' field moving is not a position')
end

local function rename_field(key, from, to)
  local value = get_field(key, from)
  if not value then return end
  loaded_bytes = loaded_bytes + #value
  set_field(key, from, false)
  set_field(key, to, value)
end

-- Renames the task of an entry of the index `key`.
local function convert_task(key)
  local name = packed_id(member)
  local text = id_text(name)
  if name ~= member then
    set_score(key, member, false)
    set_score(key, name, score)
  end
  -- Records that already have the packed name are the newer ones.
  if text ~= name and not get_field(K.states, name) and read('HEXISTS', K.payloads, name) == 0 then
    rename_field(K.payloads, text, name)
    rename_field(K.states, text, name)
  end
end

-- Renames the request record of an entry of K.request_expiry, if it is about a task with a UUID.
local function convert_request()
  local kind, bytes, rest = member:match('^([%l ]+):(%d+):(.*)$')
  if not kind then return end
  local field = request_field(kind, rest:sub(1, tonumber(bytes)), packed_id(rest:sub(tonumber(bytes) + 2)))
  if field == member then return end
  set_score(K.request_expiry, member, false)
  -- A record that already has the packed name is the newer one.
  if get_field(K.requests, field) then
    set_field(K.requests, member, false)
  else
    rename_field(K.requests, member, field)
    set_score(K.request_expiry, field, score)
  end
end

-- A packed id sorts before its text, so a renamed entry stays before the position.
local limit = tonumber(ARGV[ARGS + 2])
while INDEXES[place] and limit > 0 and loaded_bytes < LOAD_BOUND do
  local key = INDEXES[place]
  local first = rank_after(key, score, member)
  local page = run('ZRANGE', key, first, first + limit - 1, 'WITHSCORES')
  if #page == 0 then place, score, member = place + 1, '', '' end
  for at = 1, #page, 2 do
    if loaded_bytes >= LOAD_BOUND then break end
    member, score, limit = page[at], page[at + 1], limit - 1
    if key == K.request_expiry then convert_request() else convert_task(key) end
  end
end

local left = INDEXES[place] and -rank_after(INDEXES[place], score, member) or 0
for at = place, #INDEXES do left = left + run('ZCARD', INDEXES[at]) end
keep_policy(ARGV[ARGS + 1])
set_control('format', FORMAT)
if left > 0 then
  set_control('moving', struct.pack(MOVING, place, #score) .. score .. member)
else
  redis.call('HDEL', K.control, 'moving')
end
return finish({ 1, left })
