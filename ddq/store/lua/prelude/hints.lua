-- Helpers for waking schedulers and for checking which scheduler leads the shard.

-- Wakes the schedulers if the script added work at `after_ms`, earlier than the previous earliest time
-- `before_ms`.
local function hint_if_earlier(before_ms, after_ms)
  if after_ms and (not before_ms or after_ms < before_ms) then hint('due', after_ms) end
end

local function earlier(a_ms, b_ms)
  return (not a_ms or b_ms < a_ms) and b_ms or a_ms
end

-- Returns whether the calling scheduler still leads the shard. Promote, reap and expire_tasks check this
-- atomically with their changes, so a scheduler that has lost the leadership cannot move a task.
local function is_leader(nonce, epoch)
  return control.nonce == nonce and control.epoch == epoch
end

-- Returns the times at which the shard next needs a scheduler, each in ms or -1 for never: the next due time,
-- lease expiry, cleanup (collect.lua) and task deadline.
-- Promote passes `taken` to avoid flushing its buffered writes: the number of entries that it is about to
-- remove from the front of the scheduled tasks.
local function next_wake_up(taken)
  local first = taken and score_behind or first_score
  local due = control.paused == 0 and first(K.tasks, taken) or -1
  local expiry = first(K.leases, 0) or -1
  local collect = -1
  local finished, request = first(K.finished, 0), first(K.request_expiry, 0)
  if taken and (counts.purged or counts.cancelled) and not finished then finished = now end
  if finished then collect = finished + control.retention_ms end
  if request and (collect < 0 or request < collect) then collect = request end
  local dead = control.dead_retention_ms > 0 and first(K.dead, 0)
  if dead then collect = earlier(collect >= 0 and collect, dead + control.dead_retention_ms) end
  -- Task deadlines apply even while the topic is paused.
  local deadline = control.has_options == 1 and first(K.deadlines, 0) or -1
  return due, expiry, collect, deadline
end
