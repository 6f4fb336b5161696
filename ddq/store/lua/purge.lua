-- purge: discards all tasks that the shard held when the request began (any state -> PURGED). The first call
-- makes all of them count as purged, and each call then deletes one batch.
-- flags: allow-oom
-- argv: request_id        the same in all calls of one request; the progress is stored under it
-- argv: limit             maximum number of index entries to process; 0 only marks the tasks as purged
-- returns: {deleted, done}
-- returns:   deleted      the number of the purge's tasks that any script has deleted since the previous call
-- returns:   done         1 if the request is complete; 0 if the caller must call again
--
-- The first call stores the shard's sequence number as the purge watermark (see is_cut in prelude/records.lua).
-- Later calls and retries reuse it, so tasks enqueued since are never touched. They also resume where the last
-- call stopped; otherwise new tasks at the front of an index could keep the purge from ever finishing.
local refusal = begin({ while_deleting = true })
if refusal then return refusal end
if control.erased == 1 then return finish({ 0, 1 }) end

local request_id, limit = ARGV[ARGS + 1], tonumber(ARGV[ARGS + 2])
local walk, problem = recall_walk('purge', request_id, SCHEDULED)
if not walk then return problem end
if walk.cut > control.purge_cut then
  control.purge_cut = walk.cut
  redis.call('HSET', K.control, 'purge_cut', walk.cut)
  -- Do not report the tasks of an earlier purge that was abandoned.
  set_control('purge_unreported', 0)
end

-- The order in which the states are scanned: SCHEDULED, READY, LEASED, DEAD. 0 means that the purge is
-- complete.
local NEXT = { READY, LEASED, DEAD, nil, 0 }
-- READY is scanned in two passes, of which the first covers the tasks that wait for their key. In a single pass, a
-- task that gets a slot between two calls could move to a place that the scan has left.
local has_two_passes = control.has_key_limits == 1
local was_done = walk.state == 0
while limit > 0 and walk.state ~= 0 do
  local index = INDEX[walk.state]
  local from = rank_behind(index, walk.score, walk.id)
  local page = run('ZRANGE', index, from, from + limit - 1, 'WITHSCORES')
  local pass = has_two_passes and walk.state == READY and (as_ms(walk.score) >= WAITING and 1 or 2)
  for at = 1, #page, 2 do
    if pass == 2 and as_ms(page[at + 1]) >= WAITING then break end
    if not read_ahead(page, at, 2) then
      limit = 0
      break
    end
    limit = limit - 1
    local t = examine(page[at], walk.state)
    if not t and walk.state == LEASED then rescue_successor(page[at]) end
    -- examine() returns only tasks that were enqueued after the purge began. They stay, so resume the scan
    -- after them.
    if t then walk.id, walk.score = page[at], page[at + 1] end
  end
  if limit > 0 and pass == 1 then
    walk.score, walk.id = '', ''
  elseif limit > 0 then
    walk.state, walk.score, walk.id = NEXT[walk.state], '', ''
    if has_two_passes and walk.state == READY then walk.score = string.format('%.0f', WAITING) end
  end
end
remember_walk('purge', request_id, walk)
-- A late retry of a complete request must not take the count of a later purge.
if was_done then return finish({ 0, 1 }) end
local purged = unreported_purges()
set_control('purge_unreported', 0)
return finish({ purged, walk.state == 0 and 1 or 0 })
