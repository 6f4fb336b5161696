-- Task options (a deadline, and a key that groups tasks) and the sorted sets that index them.
-- ddq/store/schema/options.py packs the options: for each a 1-byte tag from ddq/base/task_options.py, a 2-byte
-- length and the value.

local EXPIRE_AFTER, KEY, KEY_LIMIT = 1, 2, 3

-- Returns the packed value of the task option with this tag, or nil if the task does not have that option.
local function option(options, tag)
  local at = 1
  while at + 2 <= #options do
    local found, length = unpack_bytes('>BI2', options, at)
    if found == tag then return options:sub(at + 3, at + 2 + length) end
    at = at + 3 + length
  end
end

-- Returns a task's deadline: its due time plus its expire_after option, or 0 if it has no such option.
-- `asked_ms` is the requested due time and `due_ms` the effective due time. The earlier one counts, so a task
-- that was scheduled in the past gets no extra time.
local function deadline_of(options, asked_ms, due_ms)
  local value = option(options, EXPIRE_AFTER)
  if not value or #value ~= 8 then return 0 end
  return math.min(math.min(asked_ms, due_ms) + unpack_bytes('>I8', value), MAX_MS)
end

local function is_overdue(t)
  return t.deadline_ms > 0 and t.deadline_ms <= now
end

-- Builds an entry of the by_key index, which finds tasks by their key option. Keys cannot contain control
-- characters, so the zero byte keeps a search for 'order-7' from matching 'order-70'.
local function key_member(key, id)
  return key .. '\0' .. id
end

-- Returns the ids of up to `limit` tasks with this key, in byte order, starting after the id `after` ('' for
-- the start).
local function ids_of_key(key, after, limit)
  local ids = run('ZRANGE', K.by_key, '(' .. key_member(key, after), '(' .. key .. '\1', 'BYLEX', 'LIMIT', 0, limit)
  for at, member in ipairs(ids) do ids[at] = member:sub(#key + 2) end
  return ids
end

local first_deadline_ms   -- the shard's earliest task deadline, including those that this script has added

-- Updates the key index and the deadline index when a task with options moves from state `from` (nil for a new
-- task) to `state`. The key is indexed until the task succeeds or is cancelled or purged. The deadline is
-- indexed only while the task is scheduled or ready.
local function index_options(id, options, deadline_ms, from, state)
  local key = not (from and HELD[state]) and option(options, KEY)
  if key then set_score(K.by_key, key_member(key, id), HELD[state] and 0) end
  -- A promotion leaves the deadline in the index, and a lease has already removed the deadline.
  if from == SCHEDULED and state == READY or from == LEASED and state > READY then return end
  if deadline_ms > 0 and state > READY then
    set_score(K.deadlines, id, false)
  elseif deadline_ms > 0 then
    set_score(K.deadlines, id, deadline_ms)
    first_deadline_ms = first_deadline_ms or score_behind(K.deadlines, 0) or MAX_MS
    if deadline_ms < first_deadline_ms then
      first_deadline_ms, due_hint_ms = deadline_ms, math.min(due_hint_ms or deadline_ms, deadline_ms)
    end
  end
end

