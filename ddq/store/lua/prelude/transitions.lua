-- State changes of tasks. Every change to an existing task goes through transition().

-- Returns a public id for a shard's leader: a hash of its nonce. The nonce itself stays secret, because it
-- authorizes moving tasks.
local function leader_id(nonce)
  return redis.sha1hex(nonce):sub(1, 16)
end

-- The leadership that the calling scheduler claims, recorded in the journal. Both are nil for other callers.
local acting_epoch, acting_nonce

-- Adds a field to the journal entry that was appended last, if the topic has the journal turned on.
local function journal_field(name, value)
  if control.journal ~= 1 then return end
  local entry = entries[#entries]
  entry[#entry + 1] = name
  entry[#entry + 1] = value
end

-- Appends a state change to the shard's journal, if the topic has the journal turned on.
local function journal(op, t, from)
  if control.journal ~= 1 then return end
  add_entry(K.journal, 'MAXLEN', '~', control.journal_max, '*',
    'op', op, 'id', id_text(t.id), 'incarnation', t.incarnation, 'revision', t.revision,
    'from', from and NAME[from] or 'none', 'to', NAME[t.state], 'promotion', t.promotion,
    'attempt', t.attempt, 'run', t.run, 'due_ms', t.due_ms, 'at_ms', now,
    'epoch', acting_epoch or control.epoch,
    'owner', acting_nonce and leader_id(acting_nonce) or '', 'lineage', CALL.lineage)
  if t.deadline_ms and t.deadline_ms > 0 then journal_field('deadline_ms', t.deadline_ms) end
end

-- Returns the bytes of headers and payload that a task counts towards the topic's max_bytes limit: 0 if the
-- task was enqueued before the limit was turned on.
local function counted_bytes(id, incarnation)
  if incarnation <= control.bytes_from then return 0 end
  local record = get_field(K.payloads, id)
  return record and math.max(0, #record - head_bytes(record)) or 0
end

-- Moves the task from the index of state `from` (nil for a new task) to that of `to`, and stores `record` in
-- `hash`. This is cheaper than set_score() and set_field(), which track each member's latest change. The script
-- must not have changed the task before, all calls in one script must have the same `from`, `to` and `hash`, and
-- get_score() does not see the move.
local function place_in_bulk(id, from, to, score, hash, record)
  local moves = bulk_moves
  if not moves then
    moves = {
      from = from and INDEX[from], to = INDEX[to], hash = hash, ends = not HELD[to],
      left = from and NAME[from], entered = NAME[to], size = 0, ids = {}, scores = {}, records = {},
    }
    bulk_moves, changed = moves, true
    control.lineage = CALL.lineage
  end
  local size, records = moves.size + 1, moves.records
  moves.size = size
  moves.ids[size] = id
  moves.scores[size] = score
  records[2 * size - 1] = id
  records[2 * size] = record
  hashes[hash][id] = record
  if moves.ends then cached_payloads[id] = false end
end

-- Moves a task to state `to`, and updates its indexes, the counters, its state record and the journal together.
-- `score` sorts the task in the new state's index: the due time if scheduled or ready, the lease expiry if
-- leased, and otherwise the current time. Set `in_bulk` if the move meets the conditions of place_in_bulk().
local function transition(op, t, to, score, in_bulk)
  local from = t.cut_from or t.state
  if control.max_bytes > 0 and HELD[from] and not HELD[to] then
    count('bytes', -counted_bytes(t.id, t.incarnation))
  end
  if t.options ~= '' then
    index_options(t.id, t.options, t.deadline_ms, from, to)
    if control.has_key_limits == 1 then score = key_slots().update(t, from, to, score) end
  end
  if to > LEASED and from <= LEASED and now < control.awaited_until_ms then
    -- The same hash as id_hash() in ddq/store/hints.py.
    done_hashes = done_hashes or {}
    done_hashes[#done_hashes + 1] = redis.sha1hex(id_text(t.id)):sub(1, 8)
  end
  local revision = control.sequence + 1
  control.sequence = revision
  t.state, t.cut_from, t.revision, t.updated_ms = to, false, revision, now
  -- A finished task loses its payload. Its state record stays as a tombstone, which is enough to reply correctly
  -- to a late cancel or a retried request.
  if not HELD[to] then
    t.last_error = ''
    if t.request_id == MARK then t.request_id = '' end
    -- Workers enqueue an occurrence again and again until it is due, so its retention begins only then.
    if t.first_due_ms > now and is_occurrence(t.record) then score = t.first_due_ms end
  end
  if in_bulk then
    place_in_bulk(t.id, from, to, score, K.states, pack_state(t))
  else
    if INDEX[from] ~= INDEX[to] then set_score(INDEX[from], t.id, false) end
    set_score(INDEX[to], t.id, score)
    if HELD[from] then count(NAME[from], -1) end
    count(NAME[to], 1)
    control.lineage = CALL.lineage
    if not HELD[to] then set_field(K.payloads, t.id, false) end
    set_field(K.states, t.id, pack_state(t))
  end
  if control.journal == 1 then journal(op, t, from) end
end

-- Makes the attempt of a leased task its last (G4).
local function mark(t)
  if t.request_id == MARK then return end
  t.request_id = MARK
  transition('request_cancel', t, LEASED, as_ms(get_score(K.leases, t.id)))
end

-- Ends a marked task in place of the move that `op` stands for. Even a dead task could run again, by a redrive.
local function end_as_cancelled(op, t)
  t.token = ''
  transition(op, t, CANCELLED, now)
end

-- Creates a scheduled task under an id that is free. Returns its incarnation number, which is also its first
-- revision. `follows` is truthy if this script has just removed an earlier task with the same id. `head` and
-- `content` are as for pack_payload(); `extra` is as for pack_payload_with_options(), or nil for a task without
-- options.
local function create(id, follows, since_ms, due_ms, head, digest, content, extra)
  local incarnation = control.sequence + 1
  control.sequence = incarnation
  local record
  if extra then
    record = pack_payload_with_options(incarnation, since_ms, due_ms, head, digest, content, extra)
    index_options(id, extra.options, extra.deadline_ms, nil, SCHEDULED)
    if control.has_options == 0 then set_control('has_options', 1) end
  else
    record = pack_payload(incarnation, since_ms, due_ms, head, digest, content)
  end
  if follows then
    control.lineage = CALL.lineage
    set_field(K.payloads, id, record)
    -- A debounce can create an overdue task, which waits for the scheduler only from now.
    set_score(K.tasks, id, math.max(due_ms, now))
    count('scheduled', 1)
  else
    place_in_bulk(id, nil, SCHEDULED, due_ms, K.payloads, record)
  end
  count('enqueued', 1)
  if control.max_bytes > 0 then count('bytes', #content) end
  if control.journal == 1 then
    journal('enqueue', {
      id = id, state = SCHEDULED, revision = incarnation, incarnation = incarnation, promotion = 0,
      attempt = 0, run = 1, due_ms = due_ms, deadline_ms = extra and extra.deadline_ms,
    }, nil)
  end
  return incarnation
end

-- Deletes a finished task's tombstone before its retention ends, so that a new task can take the id.
local function forget(id)
  set_score(K.finished, id, false)
  set_field(K.states, id, false)
end

-- Deletes the successor of a task and returns it. Returns nil, and counts a stray entry, if its record is missing
-- or damaged. `options` are the task's own: the two share one entry of the key index if they have the same key.
local function take_successor(id, options)
  local successor, field = load_successor(id), successor_field(id)
  if successor then
    if control.max_bytes > 0 then count('bytes', -counted_bytes(field, successor.revision)) end
    local key = successor.extra and option(successor.extra.options, KEY)
    if key and key ~= option(options, KEY) then set_score(K.by_key, key_member(key, id), false) end
  else
    count('stray', 1)
  end
  set_field(K.payloads, field, false)
  return successor
end

-- Returns the number of tasks that any script has deleted for a purge, and that purge.lua has yet to report.
-- begin() does not load the field, so it costs nothing while no purge runs.
local function unreported_purges()
  return control_changes.purge_unreported
    or tonumber((read('HGET', K.control, 'purge_unreported') or ''):match('^%d+$') or 0)
end

local function purge_task(t)
  if t.cut_from then set_control('purge_unreported', unreported_purges() + 1) end
  if t.verdict == FOLLOWED then
    take_successor(t.id, t.options)
    t.verdict = NONE
  end
  t.token = ''
  transition('purge', t, PURGED, now)
end

-- Removes a task that is not leased, so that a new task can take its id. A scheduled or ready task is counted as
-- cancelled. A dead task, or a task that a running purge covers, is counted as purged.
local function vacate(t)
  if t.cut_from or t.state == DEAD then
    purge_task(t)
  elseif t.state <= READY then
    transition('replace', t, CANCELLED, now)
  end
  forget(t.id)
end

-- Dead-letters a scheduled or ready task whose deadline has passed. Its error begins with 'expired' and keeps
-- the last failure. A task that was redriven after an expiry has that beginning already.
local function expire_task(t)
  local prefix = 'expired; last failure: '
  if t.last_error == '' then
    t.last_error = 'expired'
  elseif t.last_error ~= 'expired' and t.last_error:sub(1, #prefix) ~= prefix then
    t.last_error = prefix .. t.last_error
  end
  t.token = ''
  transition('expire_task', t, DEAD, now)
  count_event('expired_tasks')
end

-- Loads the task for an entry in the index of state `expected`, and returns it if it really is in that state.
-- Otherwise returns nil and cleans up, so that one bad entry cannot block the shard:
-- - A purge covers the task: the task is purged now.
-- - The task is marked, but waits for a delivery (see MARK): the task is cancelled now.
-- - The state record is damaged but the payload record is intact: the task becomes dead, and can be redriven.
-- - The payload record is damaged: the entry is removed, and the records stay for repair (counted as
--   set_aside).
-- - There is no such task, or it is in another state: the entry is removed (counted as stray).
-- A task that can no longer be delivered or acked also loses its key's slot.
local function examine(id, expected)
  local t = load(id)
  if t and t.cut_from == expected then
    purge_task(t)
    return nil
  end
  if t and t.state == expected then
    if t.request_id ~= MARK or expected > READY then return t end
    end_as_cancelled('cancel', t)
    return nil
  end
  if t == false then
    local record = get_field(K.payloads, id)
    local incarnation, _, due_ms, has_options = unpack_payload(record)
    local state = get_field(K.states, id)
    state = state and unpack_state({}, state)
    if incarnation and not state then
      t = {
        id = id, state = expected, incarnation = incarnation, promotion = 0,
        attempt = 0, run = 1, due_ms = due_ms, verdict = NONE, token = '',
        settled_token = '', record = record, request_id = '', snoozes = 0,
        last_error = 'the state record could not be read', options = '', deadline_ms = 0, snooze_reason = '',
      }
      if has_options then t.deadline_ms, t.options = unpack_bytes('>I8I2c0', record, 78) end
      transition('set_aside', t, DEAD, now)
      return nil
    end
    if state and state.state == expected then
      if control.has_key_limits == 1 then key_slots().free(id) end
      set_score(INDEX[expected], id, false)
      count(NAME[expected], -1)
      count('set_aside', 1)
      if control.max_bytes > 0 then
        count('bytes', -counted_bytes(id, state.incarnation))
      end
      return nil
    end
  end
  set_score(INDEX[expected], id, false)
  count('stray', 1)
  if control.has_key_limits == 1 and not get_score(K.ready, id) and not get_score(K.leases, id) then
    key_slots().free(id)
  end
  return nil
end

-- Returns the delay before a retry: min(max_backoff, initial_backoff * multiplier^(attempt - 1)), plus a random
-- extra of up to `jitter` times that. Jitter only ever lengthens the delay.
local function backoff_ms(policy, attempt, random)
  if policy.initial_backoff_ms == 0 then return 0 end
  local base = policy.initial_backoff_ms * (policy.multiplier_milli / 1000) ^ (attempt - 1)
  base = math.min(base, policy.max_backoff_ms)
  return math.ceil(base + base * policy.jitter_milli / 1000 * random)
end

-- Records a failed attempt. Dead-letters the task if `dead` is set. Otherwise schedules a retry after
-- `delay_ms`, or after the retry policy's backoff if `delay_ms` is negative. A marked task is cancelled instead.
local function end_attempt(op, t, delay_ms, dead, random)
  t.snooze_reason = ''
  count_event('failed_attempts')
  if t.request_id == MARK then return end_as_cancelled(op, t) end
  if dead then
    t.token = ''
    transition(op, t, DEAD, now)
    count_event('dead_lettered')
    return
  end
  if delay_ms < 0 then delay_ms = backoff_ms(policy_of(t), t.attempt, random) end
  t.due_ms = now + delay_ms
  transition(op, t, SCHEDULED, t.due_ms)
end
