-- enqueue: creates tasks in the state SCHEDULED. If an id is already in use, the task's conflict mode decides
-- whether the existing task is returned, replaced, given a successor or reported as a conflict.
-- flags: none (a store at its maxmemory rejects this script)
-- argv: request_id        identifies retries of a request that replaces tasks; '' for none
-- argv: plain_head        packed retry policy and headers length (records.py) for the tasks without terms
-- argv: 5 per task:
-- argv:   id              the task's id
-- argv:   when_ms         due time in ms since 1970, or a delay in ms with a leading '+'
-- argv:   digest          16-byte hash of the task's content, which tells a retry from a conflict
-- argv:   terms           '' for a task with only a payload and a schedule. Otherwise the task's own retry
-- argv:                   policy and headers length, a 2-byte options length, the options, and the text 'MODE
-- argv:                   EXPECTED LIMIT_MS OLD_DIGEST', or with a mode that replaces, 'MODE EXPECTED LIMIT_MS
-- argv:                   FUNCTIONS'
-- argv:     MODE          'fail', 'existing', 'replace_scheduled', 'replace_finished', 'debounce' or
-- argv:                   'debounce_or_follow'
-- argv:     EXPECTED      the revision that the task to replace must have; empty for any
-- argv:     LIMIT_MS      when debouncing, the longest total postponement; 0 for no limit
-- argv:     OLD_DIGEST    another digest with which the same content may be stored; may be empty
-- argv:     FUNCTIONS     the packed names of the functions whose calls may be replaced; empty for any
-- argv:   content         the headers, then the payload
-- returns: {status, state, revision, incarnation, due_ms} per task; if there are fewer results than tasks, send
-- returns:   the rest again
-- returns:   CREATED      the task was created; with the state LEASED, it is the successor of the leased task
-- returns:   EXISTS       the id is in use by a task with the same content, even one that has succeeded, or the mode
-- returns:                is 'existing'; with a mode that replaces, only if the task is a series that goes on
-- returns:   CONFLICT     the id is in use by a task with different content
-- returns:   STOPPED      the id is in use by a task with the same content that is dead, cancelled, purged or marked
-- returns:   STOPPED_OTHER  the same, with different content
-- returns:   WRONG_FUNCTION  the task or its successor calls another function, whose name follows after a space
-- returns:   READY, LEASED, FINISHED, SCHEDULED  the mode does not replace a task in this state
-- returns:   REVISION     the task to replace does not have the expected revision
-- returns:   FULL         the shard already holds max_tasks tasks; `revision` is the number of its dead tasks
-- returns:   FULL_BYTES   the task would take the shard over max_bytes; `revision` as for FULL
-- returns:   OVERSIZED    the task alone exceeds the shard's max_bytes
-- returns:   SHARDED      the task has a key limit, and the topic has several shards
-- returns:   MALFORMED    a stored record of the task or of the request is damaged
local refusal = begin({ writes_at_end = true })
if refusal then return refusal end

local request_id = ARGV[ARGS + 1]
local head_ms = first_score(K.tasks)
local earliest_ms
local held = control['n:scheduled'] + control['n:ready'] + control['n:leased'] + control['n:dead']

local function dead_count()
  return control['n:dead'] + (counts.dead or 0)
end

local function describe(status, t)
  return status, t.state, t.revision, t.incarnation, t.due_ms
end

-- Returns whether a task is dead, cancelled or purged, or marked to be cancelled when its attempt ends.
local function is_stopped(t)
  return t.state > SUCCEEDED or t.request_id == MARK and t.state <= LEASED
end

-- Returns the status that explains why the existing task may not be replaced, or nil if it may.
local function refuse_replacement(mode, t, expected)
  if expected ~= '' and tonumber(expected) ~= t.revision then return 'REVISION' end
  if mode == 'replace_scheduled' and t.state ~= SCHEDULED
      or mode == 'replace_finished' and t.state < SUCCEEDED
      or mode == 'debounce' and t.state == LEASED then
    return t.state < SUCCEEDED and NAME[t.state]:upper() or 'FINISHED'
  end
end

-- Returns the time from which the debounce limit counts: the first enqueue in a series of tasks that replaced
-- each other without running. A task that was attempted, redriven or snoozed ends the series. Otherwise the
-- limit would already be used up, and every new enqueue would make the task due at once and skip its backoff.
local function debounced_since(t)
  local waits = t and not t.cut_from and t.state <= READY
  if not waits or t.attempt > 0 or t.run > 1 or t.verdict == SNOOZED then return now end
  local _, enqueued_ms = unpack_payload(t.record)
  return math.min(enqueued_ms, now)
end

-- Returns the bytes that count towards max_bytes and that replacing the task, or only its successor, frees.
local function freed_bytes(t, successor)
  local bytes = successor and counted_bytes(successor_field(t.id), successor.revision) or 0
  local is_replaced = t and t.state ~= LEASED and HELD[t.cut_from or t.state]
  return bytes + (is_replaced and counted_bytes(t.id, t.incarnation) or 0)
end

-- Removes the existing task so that a new task can take its id.
local function make_room(t)
  if HELD[t.cut_from or t.state] then held = held - 1 end
  vacate(t)
  -- Store the result of the old task's cancel, so that a late retry of that cancel does not hit the new task.
  if t.state == CANCELLED and t.request_id ~= '' then
    remember('cancel', t.request_id, t.id, struct.pack('>I8I8', t.revision, t.incarnation),
      now + control.retention_ms)
  end
end

-- Keeps a series that is saved again. The newest call wins, so its successor is removed. The record 'replace' stops
-- a retry, also in a release that knows no series. The record 'kept' corrects the reply.
local function keep(t)
  if t.verdict == FOLLOWED then unfollow(t) end
  remember('replace', request_id, t.id, struct.pack('>I8I8I8', t.revision, t.incarnation, t.due_ms))
  remember('kept', request_id, t.id, struct.pack('>I8I8I8I8', t.state, t.revision, t.incarnation, t.due_ms))
  return describe('EXISTS', t)
end

local results = each_item(ARGS + 3, 5, function(id, at)
  local terms, content = ARGV[at + 3], ARGV[at + 4]
  local head, mode, expected, limit_ms, tail = ARGV[ARGS + 2], 'fail', nil, nil, ''
  local extra
  if terms ~= '' then
    head = terms:sub(1, #head)
    local options, mode_at = unpack_bytes('>I2c0', terms, #head + 1)
    mode, expected, limit_ms, tail = terms:match('^([%l_]+) (%d*) (%d+) ?(.*)$', mode_at)
    if options ~= '' then
      if control.has_key_limits == 0 and option(options, KEY_LIMIT) then
        if control.shards > 1 then return 'SHARDED', 0, 0, 0, 0 end
        set_control('has_key_limits', 1)
      end
      extra = { options = options }
    end
  end
  local replacing = mode ~= 'fail' and mode ~= 'existing'
  local t, done = load(id), nil
  if replacing then done = recall_numbers('replace', request_id, id, 3) end
  local functions = replacing and tail
  if functions and functions ~= '' and done == nil then
    local said = recall_refusal('replace', request_id, id)
    if said ~= nil then return said or 'MALFORMED', 0, 0, 0, 0 end
    local status = wrong_function(t, functions)
    if status then return remember_refusal('replace', request_id, id, status, 0, 0), 0, 0, 0, 0 end
  end
  local successor = replacing and t and t.verdict == FOLLOWED and load_successor(id)
  local rule = replacing and t and t.state <= LEASED and t.request_id ~= MARK
    and series_rule(t.record, payload_at(t.record))
  if done then
    local kept = recall_numbers('kept', request_id, id, 4)
    if kept and NAME[kept[1]] then return 'EXISTS', kept[1], kept[2], kept[3], kept[4] end
    -- Only the reply for a successor has a revision that differs from its incarnation.
    return 'CREATED', done[1] == done[2] and SCHEDULED or LEASED, done[1], done[2], done[3]
  elseif done == false or t == false then
    return 'MALFORMED', 0, 0, 0, 0
  elseif t and not replacing then
    -- The retry of a plain enqueue ends here.
    local digest = task_digest(t)
    local same = ARGV[at + 2] == digest or tail ~= '' and tail == digest
    if mode == 'fail' and is_stopped(t) then
      return describe(same and 'STOPPED' or 'STOPPED_OTHER', t)
    end
    return describe((same or mode == 'existing') and 'EXISTS' or 'CONFLICT', t)
  elseif t and refuse_replacement(mode, t, expected) then
    return describe(refuse_replacement(mode, t, expected), t)
  elseif rule and ARGV[at + 2] == task_digest(t) then
    return keep(t)
  elseif control.max_tasks > 0 and held >= control.max_tasks
      and not (t and (HELD[t.state] or t.cut_from)) then
    return 'FULL', 0, dead_count(), 0, 0
  elseif control.max_bytes > 0 and control['n:bytes'] + (counts.bytes or 0) + #content
      - freed_bytes(t, successor) > control.max_bytes then
    if #content > control.max_bytes then return 'OVERSIZED', 0, 0, 0, 0 end
    return 'FULL_BYTES', 0, dead_count(), 0, 0
  elseif not t and replacing and expected ~= '' then
    return 'REVISION', 0, 0, 0, 0
  end
  local since_ms, asked_ms = now, tonumber(ARGV[at + 1])
  if ARGV[at + 1]:byte() == 43 then asked_ms = now + asked_ms end
  local due_ms = asked_ms > now and asked_ms or now
  if mode == 'debounce' or mode == 'debounce_or_follow' then
    since_ms = debounced_since(t)
    if successor and t.state == LEASED then since_ms = math.min(successor.since_ms, now) end
    limit_ms = tonumber(limit_ms)
    if limit_ms > 0 then due_ms = math.max(now, math.min(due_ms, since_ms + limit_ms)) end
  end
  if extra then extra.deadline_ms = deadline_of(extra.options, asked_ms, due_ms) end
  if t and t.state == LEASED then
    follow(t, since_ms, due_ms, head, ARGV[at + 2], content, extra)
    remember('replace', request_id, id, struct.pack('>I8I8I8', t.revision, t.incarnation, due_ms))
    return 'CREATED', LEASED, t.revision, t.incarnation, due_ms
  end
  if since_ms < now and limit_ms > 0 and due_ms == now then
    -- Past its limit the task stays overdue. Each debounce would otherwise send the task to the back of the ready
    -- tasks. The deadline counts from now, so the new content can still run.
    due_ms = math.min(now, math.max(t.due_ms, since_ms + limit_ms))
  end
  if rule and rule == series_rule(content, unpack_bytes('>I4', head, #head - 3) + 1) then
    -- The new task takes over the occurrence that was next, even if it is overdue. A worker derives the occurrence
    -- from these two times, which no retry or reschedule moves.
    local _, enqueued_ms = unpack_payload(t.record)
    since_ms, due_ms = math.min(enqueued_ms, t.first_due_ms), t.first_due_ms
  end
  local keeps_turn = due_ms < now and extra and control.has_key_limits == 1 and key_slots().has_turn(t, extra.options)
  if t then make_room(t) end
  if keeps_turn then key_slots().keep_turn(id, extra.options) end
  local incarnation = create(id, t, since_ms, due_ms, head, ARGV[at + 2], content, extra)
  held = held + 1
  if not earliest_ms or due_ms < earliest_ms then earliest_ms = math.max(due_ms, now) end
  if replacing then
    remember('replace', request_id, id, struct.pack('>I8I8I8', incarnation, incarnation, due_ms))
  end
  return 'CREATED', SCHEDULED, incarnation, incarnation, due_ms
end)

hint_if_earlier(head_ms, earliest_ms)
return finish(results)
