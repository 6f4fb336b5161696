-- erase: deletes one batch of a shard's tombstones, request records and journal entries, and the shard's keys
-- once they are empty. It is the last step of deleting a topic, after purge. The control hash keeps the topic's
-- uid, the sequence number and the shard's time.
-- flags: allow-oom
-- argv: limit             maximum number of entries of each kind to delete; may be 0
-- returns: {done}
-- returns:   done         1 if the request is complete; 0 if the caller must call again
local refusal = begin({ any_topic = true, while_deleting = true })
if refusal then return refusal end

-- Nothing to do: the shard is already erased, or does not belong to the topic being deleted.
if control.uid ~= CALL.uid or control.erased == 1 then return finish({ 1 }) end
if control.deleting ~= 1 then return finish({ 0 }) end

local limit = tonumber(ARGV[ARGS + 1])
local left = 0
for _, pair in ipairs({ { K.finished, K.states }, { K.request_expiry, K.requests } }) do
  for _, member in ipairs(limit > 0 and run('ZRANGE', pair[1], 0, limit - 1) or {}) do
    set_score(pair[1], member, false)
    set_field(pair[2], member, false)
  end
  left = left + run('ZCARD', pair[1])
end
local entries = run('XLEN', K.journal)
if entries > 0 then
  left = left + entries - run('XTRIM', K.journal, 'MAXLEN', math.max(0, entries - limit))
end
for _, key in ipairs({ K.tasks, K.ready, K.leases, K.dead }) do
  left = left + run('ZCARD', key)
end
if left > 0 then return finish({ 0 }) end

-- All indexes are empty, so any data left in the hashes was added by hand; UNLINK frees it in the background.
-- finish() writes the sequence number back, so that revisions keep growing if the topic is created again.
for i = 1, #KEYS do run('UNLINK', KEYS[i]) end
redis.call('HSET', K.control, 'format', FORMAT, 'uid', CALL.uid, 'erased', 1,
  'settings_revision', control.settings_revision)
return finish({ 1 })
