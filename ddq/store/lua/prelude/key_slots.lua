-- The limit per key (G16). A task with a key limit that becomes READY "waits" until it gets one of its key's
-- "slots", and keeps the slot while it is READY or LEASED. Slots change only in this file.
--
-- A waiting task stays in the ready index, with WAITING added to its score. The slots are members of by_key.
-- They begin with a control byte, which no key contains; ddq/ops/backup/reindex.py rebuilds them.
--   1, key, 0, due time (8 bytes), limit (2 bytes), id    A waiting task.
--   2, key, 0, id                                         A slot.
--   3, length of the id (2 bytes), id, key                The same slot, to be found without the task's records.
--   4, key                                                A key whose free slots have yet to be filled.
--   5, key, 0, id                                         A SCHEDULED task with a slot; see has_turn().

local slot_functions

-- Returns this file's functions. They are nested, so that a shard without key limits does not pay for creating
-- them, and because Lua allows a script only 200 local names. Call this only if control.has_key_limits is 1.
local function key_slots()
  if slot_functions then return slot_functions end

  -- One script gives slots to at most this many tasks. With mixed limits, a single ack can make room for 1,000.
  local FILLED_MAX = 2000
  local changed_keys   -- the keys that may have free slots: a list, and also key -> true

  -- Returns a task's key and key limit, or nil if the task has no limit.
  local function key_limit(options)
    local limit = option(options, KEY_LIMIT)
    local key = limit and #limit == 2 and option(options, KEY)
    if key then return key, (unpack_bytes('>I2', limit)) end
  end

  -- Returns false only for intact options without a limit. Damage may hide the limit of a task that has a slot.
  local function may_have_limit(options)
    local at = 1
    while at + 2 <= #options do
      local tag, length = unpack_bytes('>BI2', options, at)
      if tag ~= EXPIRE_AFTER and tag ~= KEY then return true end
      at = at + 3 + length
    end
    return at ~= #options + 1
  end

  -- Returns the first member of by_key between two others, or nil. Ignores buffered writes.
  local function member_between(after, before)
    return read('ZRANGE', K.by_key, '(' .. after, '(' .. before, 'BYLEX', 'LIMIT', 0, 1)[1]
  end

  -- Returns the number of a key's waiting tasks (kind '\1') or slots (kind '\2'). Ignores buffered writes.
  local function count_members(kind, key)
    return read('ZLEXCOUNT', K.by_key, '(' .. kind .. key .. '\0', '(' .. kind .. key .. '\1')
  end

  -- Returns the member, due time, limit and id of a key's first waiting task behind the member `after`, or nil.
  local function next_waiting(key, after)
    local member = member_between(after or '\1' .. key .. '\0', '\1' .. key .. '\1')
    if not member then return nil end
    if #member < #key + 12 then return member, 0, 1, '' end   -- damaged; it matches no task
    local due_ms, limit, id_at = unpack_bytes('>I8I2', member, #key + 3)
    return member, due_ms, limit, member:sub(id_at)
  end

  local function set_slot(key, id, is_taken)
    set_score(K.by_key, '\2' .. key .. '\0' .. id, is_taken and 0)
    set_score(K.by_key, pack_bytes('>BI2c0c0', 3, #id, id, key), is_taken and 0)
  end

  -- Returns whether a task has a slot that a task with `options` may take over. A debounce past its limit passes
  -- the slot on to the new task, which its promotion then places by due time. Behind other tasks, the task would
  -- be replaced again before any worker reached it.
  local function has_turn(t, options)
    local key, limit = key_limit(options)
    local old_key, old_limit = key_limit(t.options)
    return key and key == old_key and limit >= old_limit and get_score(K.by_key, '\2' .. key_member(key, t.id))
  end

  local function keep_turn(id, options)
    set_slot(key_limit(options), id, true)
    set_score(K.by_key, '\5' .. key_member(key_limit(options), id), 0)
  end

  -- Ends a task's kept turn, and returns whether the task had such a turn.
  local function end_turn(key, id)
    local member = '\5' .. key_member(key, id)
    local was_kept = get_score(K.by_key, member)
    if was_kept then set_score(K.by_key, member, false) end
    return was_kept
  end

  -- Gives the free slots of each changed key to its first waiting tasks, which join the end of the deliverable
  -- tasks. finish() calls this, so no slot is taken earlier in a script.
  local function fill_slots()
    -- Nothing may fail after the first write.
    check_types(K.ready)
    write_changes()
    local filled, steps = 0, 0
    for _, key in ipairs(changed_keys) do
      local member, due_ms, limit, id = next_waiting(key)
      local taken = member and count_members('\2', key)
      -- A damaged limit of 0 must not block the key.
      while member and taken < math.max(limit, 1) do
        if steps == FILLED_MAX then
          set_score(K.by_key, '\4' .. key, 0)
          break
        end
        steps = steps + 1
        set_score(K.by_key, member, false)
        -- A damaged task may have left the ready index without its member, because its key was unreadable.
        if as_ms(get_score(K.ready, id)) == WAITING + due_ms then
          set_slot(key, id, true)
          set_score(K.ready, id, now)
          taken, filled = taken + 1, filled + 1
        end
        member, due_ms, limit, id = next_waiting(key, member)
      end
    end
    -- Only survey.lua reads this time.
    if filled > 0 then set_control('slots_given_ms', now) end
    if filled > 0 and control.paused == 0 then hint('ready', filled) end
  end

  local function fill_at_finish(key)
    changed_keys, before_finish = changed_keys or {}, fill_slots
    if not changed_keys[key] then changed_keys[key], changed_keys[#changed_keys + 1] = true, key end
  end

  -- Continues with some of the keys at which an earlier script reached FILLED_MAX.
  local function resume_filling()
    for _, member in ipairs(read('ZRANGE', K.by_key, '(\4', '(\5', 'BYLEX', 'LIMIT', 0, 100)) do
      set_score(K.by_key, member, false)
      fill_at_finish(member:sub(2))
    end
  end

  -- Frees the slot of the task with this id, if the task has a slot.
  local function free_slot(id)
    local prefix = pack_bytes('>BI2c0', 3, #id, id)
    local member = member_between(prefix, prefix .. '\255')
    if not member then return end
    local key = member:sub(#prefix + 1)
    set_slot(key, id, false)
    fill_at_finish(key)
  end

  local function set_waiting(key, due_ms, limit, id, is_waiting)
    set_score(K.by_key, pack_bytes('>Bc0BI8I2c0', 1, key, 0, due_ms, limit, id), is_waiting and 0)
    fill_at_finish(key)
  end

  -- Updates the slots for a task that moves from state `from` to `to`. Returns the task's score in its new index.
  local function update_slots(t, from, to, score)
    local enters = to == READY or to == LEASED
    if from == SCHEDULED and may_have_limit(t.options) then
      local key = key_limit(t.options)
      if key and end_turn(key, t.id) and enters and has_turn(t, t.options) then return score end
      if not enters then free_slot(t.id) end
    end
    if enters == (from == READY or from == LEASED) or not may_have_limit(t.options) then return score end
    -- Any other task that enters has a slot only if an earlier task with its id has lost its records.
    free_slot(t.id)
    local key, limit = key_limit(t.options)
    if not key then return score end
    if enters then
      set_waiting(key, score, limit, t.id, true)
      return WAITING + score
    end
    local ready_score = from == READY and as_ms(get_score(K.ready, t.id)) or 0
    if ready_score >= WAITING then set_waiting(key, ready_score - WAITING, limit, t.id, false) end
    return score
  end

  -- Returns a text that changes whenever one of a key's slots passes on, or '' if its first slot is not leased.
  local function holders(key)
    local slots = read('ZRANGE', K.by_key, '(\2' .. key .. '\0', '(\2' .. key .. '\1', 'BYLEX', 'LIMIT', 0, 1000)
    local record = slots[1] and get_field(K.states, slots[1]:sub(#key + 3))
    local first = record and unpack_state({}, record)
    -- The token tells apart the leases of one id.
    return first and first.state == LEASED and redis.sha1hex(first.token .. table.concat(slots)) or ''
  end

  -- Returns {key, limit, slots taken, tasks waiting, holders} for up to `most` keys that have waiting tasks: the key
  -- of the task `oldest`, if readable, and then others by backlog. Each key costs the same, whatever its backlog.
  local function full_keys(oldest, most)
    local found, seen = {}, {}
    local function add(key)
      if seen[key] then return end
      seen[key] = true
      local member, _, limit = next_waiting(key)
      if member then
        found[#found + 1] = { key, limit, count_members('\2', key), count_members('\1', key), holders(key) }
      end
    end
    local oldest_key, after = oldest and key_limit(oldest.options), '\1'
    if oldest_key then add(oldest_key) end
    -- Waiting tasks lead by_key, grouped by key, so evenly spaced ranks hit every key with a large share of them.
    local waiting = read('ZLEXCOUNT', K.by_key, '-', '(\2')
    for sample = 1, waiting > 0 and most - 1 or 0 do
      local rank = math.floor(waiting * sample / most)
      add(read('ZRANGE', K.by_key, rank, rank)[1]:match('^%Z*', 2))
    end
    for _ = 1, most do
      local member = #found < most and member_between(after, '\2')
      if not member then break end
      local key = member:match('^%Z*', 2)
      add(key)
      after = '\1' .. key .. '\1'
    end
    table.sort(found, function(a, b)
      if a[1] == oldest_key or b[1] == oldest_key then return b[1] ~= oldest_key end
      return a[4] > b[4] or a[4] == b[4] and a[1] < b[1]
    end)
    return found
  end

  slot_functions = {
    update = update_slots, free = free_slot, resume_filling = resume_filling, full_keys = full_keys,
    has_turn = has_turn, keep_turn = keep_turn,
  }
  return slot_functions
end
