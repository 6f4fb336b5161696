-- survey: returns a shard's counters, its leader and the times of its next work. It serves statistics and the
-- schedulers' periodic scans, and needs no leadership.
-- prelude: all fields of the control hash are read, so that damage to any of them is reported
-- flags: allow-oom
-- argv: none
-- returns: {{counter, value ...}, number of tombstones, score of the first deliverable task, leader's epoch,
-- returns:   leader's id as in the journal, leader_until_ms, limited, {event, count ...}, number of
-- returns:   tasks that wait for their key, {{key, limit, slots taken, tasks waiting, holders} ...},
-- returns:   keys_still_ms, next_due_ms, next_expiry_ms, next_collect_ms, next_deadline_ms}; a score or next_* time is -1 if
-- returns:   there is none
-- returns:   holders      a text that changes when a slot of the key passes on; '' if its first slot is not leased
-- returns:   keys_still_ms  since when a task waits for its key and no key has got a slot; -1 if unknown
-- returns:   limited      1 if the topic's concurrency limit or rate limit holds ready tasks back, else 0
local refusal = begin()
if refusal then return refusal end

local FULL_KEYS_MAX = 10
local figures = {}
for _, name in ipairs(COUNTERS) do
  figures[#figures + 1] = name
  figures[#figures + 1] = control['n:' .. name]
end
local ready = count_deliverable()
local waiting = control.has_key_limits == 1 and run('ZCOUNT', K.ready, WAITING, '+inf') or 0
local oldest = waiting > 0 and load(run('ZRANGEBYSCORE', K.ready, WAITING, '+inf', 'LIMIT', 0, 1)[1])
local given_ms = oldest and read('HGET', K.control, 'slots_given_ms')
local still_ms = given_ms and math.max(as_ms(given_ms), oldest.due_ms) or -1
local first_ms = first_score(K.ready) or -1
local limited = control.limits ~= '' and ready > 0 and lease_room() <= 0
return finish({
  figures, run('ZCARD', K.finished), first_ms < WAITING and first_ms or -1, control.epoch,
  control.nonce and leader_id(control.nonce) or '', control.leader_until_ms,
  limited and 1 or 0,
  {
    'failed_attempts', control.failed_attempts, 'dead_lettered', control.dead_lettered,
    'expired_tasks', control.expired_tasks, 'retention_purged', control.retention_purged,
  },
  waiting, waiting > 0 and key_slots().full_keys(oldest, FULL_KEYS_MAX) or {}, still_ms,
  next_wake_up(),
})
