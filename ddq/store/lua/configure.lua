-- configure: copies the topic's settings to a shard, and creates the shard on the first call. A caller with
-- outdated settings cannot overwrite newer settings.
-- flags: allow-oom
-- argv: paused            '1' if the topic is paused, else '0'
-- argv: deleting          '1' if the topic is being deleted, else '0'
-- argv: max_tasks         maximum number of tasks in this shard; 0 for no limit
-- argv: retention_ms      how long the tombstone of a finished task is kept
-- argv: journal           '1' to log every state change in the shard's journal, else '0'
-- argv: journal_max       approximate maximum number of journal entries
-- argv: policy            the topic's retry policy, packed by records.py; added to the shard's policy table
-- argv: max_bytes         maximum size of the payloads and headers in this shard; 0 for no limit
-- argv: max_leased        maximum number of this shard's tasks leased at the same time; 0 for no limit
-- argv: interval_us       rate limit: the time between two leases of this shard; 0 for no limit
-- argv: dead_retention_ms how long dead tasks are kept; 0 for no limit
-- returns: {status}, or with NEWER {status, the shard's topic uid, the shard's settings revision}
-- returns:   OK           the shard has these settings
-- returns:   NEWER        the caller is outdated: the shard has newer settings, or its topic was deleted
-- returns:   OTHER_TOPIC  the shard still holds the data of an earlier topic with this name; nothing changed
local refusal = begin({ any_topic = true, while_deleting = true })
if refusal then return refusal end

local function newer() return finish({ 'NEWER', control.uid, control.settings_revision }) end
-- The shard of a deleted topic keeps the topic's uid and settings revision. Otherwise a process that cached the
-- topic before the deletion could recreate the shard, and accept tasks that no scheduler would look for. The
-- only exception is a caller with a later revision of the same topic: then the topic registry has lost the
-- deletion, and the shard is revived (see TopicRegistry.catch_up).
local revived = control.settings_revision > 0 and control.settings_revision < CALL.settings_revision
  and ARGV[ARGS + 2] == '0'
if control.uid and control.uid ~= CALL.uid then
  -- Compare two topic uids by their leading 8-byte creation number, because Lua compares strings by the
  -- server's locale.
  if #control.uid ~= 16 then return refuse('MALFORMED', K.control .. ' field uid') end
  -- Equal creation numbers with different uids mean that the topic registry lost the creation of the shard's
  -- topic and issued the number again. That also counts as NEWER, so that the caller advances the registry.
  if struct.unpack('>I8', control.uid) >= struct.unpack('>I8', CALL.uid) then return newer() end
  if control.erased == 0 then return finish({ 'OTHER_TOPIC' }) end
elseif control.erased == 1 and not revived or control.settings_revision > CALL.settings_revision then
  return newer()
end
local resumed = control.paused == 1 and ARGV[ARGS + 1] == '0'
-- The used budget for results is a share of the retention (see ack_result.lua). Keep that share: the same time
-- ahead would be a greater share of a shorter retention.
local old_period_ms = math.max(control.retention_ms, RESULTS_PERIOD_MIN_MS)
local period_ms = math.max(tonumber(ARGV[ARGS + 4]), RESULTS_PERIOD_MIN_MS)
local used_us = period_ms < old_period_ms and as_ms(read('HGET', K.control, 'results_until_us')) - now * 1000 or 0
if used_us > 0 then
  set_control('results_until_us', now * 1000 + math.floor(used_us / old_period_ms * period_ms))
end
redis.call('HSET', K.control, 'format', FORMAT, 'uid', CALL.uid, 'shards', CALL.shards,
  'settings_revision', CALL.settings_revision, 'paused', ARGV[ARGS + 1],
  'deleting', ARGV[ARGS + 2], 'max_tasks', ARGV[ARGS + 3], 'retention_ms', ARGV[ARGS + 4],
  'journal', ARGV[ARGS + 5], 'journal_max', ARGV[ARGS + 6], 'erased', 0)
keep_policy(ARGV[ARGS + 7])
local max_bytes = tonumber(ARGV[ARGS + 8])
if max_bytes > 0 and control.max_bytes == 0 then
  -- max_bytes is being turned on. Existing tasks were never added to the byte counter, so note the sequence
  -- number: only later tasks are added, and only they are subtracted when they finish.
  redis.call('HSET', K.control, 'bytes_from', control.sequence, 'n:bytes', 0)
end
if max_bytes ~= control.max_bytes then redis.call('HSET', K.control, 'max_bytes', ARGV[ARGS + 8]) end
local limits = ARGV[ARGS + 9] .. ' ' .. ARGV[ARGS + 10]
if limits == '0 0' then limits = '' end
local other_limits = limits ~= control.limits
if other_limits then redis.call('HSET', K.control, 'limits', limits) end
if tonumber(ARGV[ARGS + 11]) ~= control.dead_retention_ms then
  redis.call('HSET', K.control, 'dead_retention_ms', ARGV[ARGS + 11])
end
if resumed or other_limits then
  hint('due', first_score(K.tasks) or now)
  hint('ready', count_deliverable())
end
return finish({ 'OK' })
