-- restore: atomically replaces a shard's keys with the temporary keys into which a backup was loaded and
-- validated.
-- prelude: clock (the shard may not exist yet)
-- flags: allow-oom
-- keys: the shard's keys, then the temporary keys in the same order
-- argv: uid               the uid that the registry reserved for the topic
-- argv: revision          the revision of the reserved topic
-- argv: discard           '1' to overwrite tasks that an earlier topic with this name left in the shard
-- argv: 2 per key: the command that counts the key's entries, and the expected count
-- returns: {status}
-- returns:   OK           the shard is restored, by this call or an earlier call
-- returns:   DELETED      an operator has begun to delete the reserved topic; nothing changed
-- returns:   LEFTOVERS    the shard holds tasks of an earlier topic; nothing changed
-- returns:   INCOMPLETE   a temporary key does not have the expected number of entries; nothing changed
local uid, revision, discard = ARGV[1], ARGV[2], ARGV[3] == '1'
local size = #KEYS / 2
local control_key, payloads_key = KEYS[1], KEYS[5]

-- Do a dummy write, so that WAIT also confirms a reply that changes nothing (see refuse() in
-- prelude/control.lua).
redis.call('HSET', control_key, 'refused', 1)
redis.call('HDEL', control_key, 'refused')

local old = redis.call('HMGET', control_key, 'uid', 'deleting', 'erased', 'sequence')
if old[1] == uid then return { (old[2] == '1' or old[3] == '1') and 'DELETED' or 'OK' } end
if not discard and redis.call('HLEN', payloads_key) > 0 then return { 'LEFTOVERS' } end
for i = 1, size do
  if redis.call(ARGV[2 + 2 * i], KEYS[size + i]) ~= tonumber(ARGV[3 + 2 * i]) then return { 'INCOMPLETE' } end
end
-- Test the ACL permissions for RENAME and PERSIST before deleting anything, because Redis does not roll back a
-- script that fails midway.
if redis.call('TYPE', KEYS[size + 1]).ok ~= 'none' then
  redis.call('RENAME', KEYS[size + 1], KEYS[size + 1])
  redis.call('PERSIST', KEYS[size + 1])
end

for i = 1, size do
  redis.call('UNLINK', KEYS[i])
  if redis.call('TYPE', KEYS[size + i]).ok ~= 'none' then
    redis.call('RENAME', KEYS[size + i], KEYS[i])
    redis.call('PERSIST', KEYS[i])
  end
end
-- Keep the higher of the shard's old sequence number and the backup's, so that new task revisions exceed all
-- earlier revisions under this topic name.
local sequence = math.max(tonumber(old[4] or 0) or 0, tonumber(redis.call('HGET', control_key, 'sequence') or 0) or 0)
redis.call('HSET', control_key, 'uid', uid, 'settings_revision', revision, 'sequence', string.format('%.0f', sequence))
redis.call('HDEL', control_key, 'lost', 'nonce', 'leader_until_ms')
return { 'OK' }
