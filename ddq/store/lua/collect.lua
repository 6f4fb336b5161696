-- collect: deletes one batch each of expired tombstones, expired request records, and dead tasks whose
-- retention has ended.
-- flags: allow-oom
-- argv: limit             maximum number of entries of each kind to process
-- returns: {tombstones, requests, dead, next_due_ms, next_expiry_ms, next_collect_ms, next_deadline_ms}; the
-- returns:   first three count the entries processed
local refusal = begin()
if refusal then return refusal end

local limit = tonumber(ARGV[ARGS + 1])
local old = string.format('%.0f', now - control.retention_ms)
local tombstones = run('ZRANGEBYSCORE', K.finished, '-inf', old, 'LIMIT', 0, limit)
local collected = 0
for at, id in ipairs(tombstones) do
  -- Check the read limit although finished tasks have no payload: an index entry that was added by hand may
  -- point to a task that has a large payload.
  if not read_ahead(tombstones, at, 1) then break end
  collected = collected + 1
  local t = load(id)
  set_score(K.finished, id, false)
  -- Delete the state record only if the task is really finished. If the index entry wrongly points to a live
  -- task, or to no task, only the entry is removed.
  if t == false or t and not HELD[t.state] and not t.cut_from then
    if not get_field(K.payloads, id) then set_field(K.states, id, false) end
  else
    count('stray', 1)
  end
end
local expired = run('ZRANGEBYSCORE', K.request_expiry, '-inf',
  string.format('%.0f', now), 'LIMIT', 0, limit)
for _, field in ipairs(expired) do
  set_score(K.request_expiry, field, false)
  set_field(K.requests, field, false)
end
local dead, dead_count = {}, 0
if control.dead_retention_ms > 0 then
  local died_by = string.format('%.0f', now - control.dead_retention_ms)
  dead = run('ZRANGEBYSCORE', K.dead, '-inf', died_by, 'LIMIT', 0, limit)
end
for at, id in ipairs(dead) do
  if not read_ahead(dead, at, 1) then break end
  dead_count = dead_count + 1
  local t = examine(id, DEAD)
  -- If t is nil, examine() has already dealt with the entry: it removed it, or dead-lettered a damaged task
  -- anew.
  if t then
    purge_task(t)
    count_event('retention_purged')
  end
end
return finish({ collected, #expired, dead_count, next_wake_up() })
