-- promote: makes one batch of due tasks available to workers (SCHEDULED -> READY). Only the shard's leading
-- scheduler may call it.
-- flags: allow-oom
-- argv: nonce             the nonce of the caller's leadership
-- argv: epoch             the epoch of the caller's leadership
-- argv: lease_ms          the leadership is renewed for this long
-- argv: limit             maximum number of index entries to process
-- returns: {status, moved, late_ms, next_due_ms, next_expiry_ms, next_collect_ms, next_deadline_ms}
-- returns:   OK           `moved` tasks are now ready; call again if next_due_ms has passed
-- returns:   NOT_LEADER   the caller is no longer the leader; no task was moved
-- returns:   late_ms      how long the first moved task waited for this call; -1 if none was moved
local refusal = begin({ writes_at_end = true })
if refusal then return refusal end

-- The files in prelude/ define the helpers and variables, such as `control`, the shard's settings and counters.
-- The journal, an optional log of state changes, records the caller's epoch, not the shard's, so that a move by
-- a former leader would show up there.
acting_nonce, acting_epoch = ARGV[ARGS + 1], tonumber(ARGV[ARGS + 2])
if not is_leader(ARGV[ARGS + 1], tonumber(ARGV[ARGS + 2])) then
  return finish({ 'NOT_LEADER', 0, -1, next_wake_up() })
end
set_control('leader_until_ms', now + tonumber(ARGV[ARGS + 3]))

-- K.tasks is the sorted set of SCHEDULED ids, scored by due time. transition() removes an id from that set as it
-- makes the task READY, so no later call finds the id there. examine() skips purged and damaged tasks.
local moved, taken, late_ms = 0, 0, -1
local waiting = 0   -- moved tasks with a key limit; finish() sends the hint for those that get a slot
if control.paused == 0 then
  local due = run('ZRANGEBYSCORE', K.tasks, '-inf', string.format('%.0f', now),
    'WITHSCORES', 'LIMIT', 0, tonumber(ARGV[ARGS + 4]))
  for at = 1, #due, 2 do
    if not read_ahead(due, at, 2) then break end
    local id = due[at]
    taken = taken + 1
    local t = examine(id, SCHEDULED)
    if t then
      t.promotion = t.promotion + 1
      transition('promote', t, READY, t.due_ms, true)
      -- Lateness counts from the score, because a task that replaces another can start out overdue.
      if moved == 0 then late_ms = math.max(0, now - as_ms(due[at + 1])) end
      moved = moved + 1
      if control.has_key_limits == 1 and option(t.options, KEY_LIMIT) then waiting = waiting + 1 end
    end
  end
end
if moved > waiting then hint('ready', moved - waiting) end
return finish({ 'OK', moved, late_ms, next_wake_up(taken) })
