-- The frame of every shard script: the keys, the common arguments, the checks in begin() and the reply in
-- finish(). Redis does not roll back a script that fails midway, so a script calls begin(), then loads and
-- validates its tasks, and only then writes (see changes.lua).
--
-- The check that stops a deposed scheduler, is_leader(), is in hints.lua.
--
-- Words that the scripts use:
--   control hash     The shard's settings, counters and scheduler leadership.
--   index            A sorted set with the ids of all tasks in one state.
--   sequence         A counter of the shard that grows with every call and every change to a task.
--   revision         The sequence at a task's last change.
--   incarnation      The sequence at a task's enqueue. It tells apart tasks that reuse an id.
--   held task        A scheduled, ready, leased or dead task. Only these have a payload.
--   tombstone        The state record that remains of a succeeded, cancelled or purged task.
--   leader           The scheduler that may move the shard's tasks. Unrelated to the data nodes' leader.
--   run              A task's attempts until it is dead. A redrive starts a new run.
--   successor        An enqueue that is kept until the lease of the task with its id ends.
--   marked task      A task that was cancelled while leased. Unless an ack ends that lease, it becomes CANCELLED.
--   deliverable task A ready task that does not wait for a slot of its key.
--   confirmed write  A write that has reached all the replicas that durability QUORUM or ALL requires.
--   call counter     The number of calls that one ddq process has made to the shard. It reveals lost writes.
--   recovery number  A number that grows each time an operator accepts a loss of confirmed writes.

local K = {
  control = KEYS[1], tasks = KEYS[2], ready = KEYS[3], leases = KEYS[4],
  payloads = KEYS[5], states = KEYS[6], dead = KEYS[7], finished = KEYS[8],
  requests = KEYS[9], request_expiry = KEYS[10], journal = KEYS[11], deadlines = KEYS[12],
  by_key = KEYS[13],
}

-- The first ten arguments are the same for every shard script. A script's own arguments follow them.
local CALL = {
  uid = ARGV[1],                    -- the topic's unique id; a deleted and recreated topic gets a greater uid
  settings_revision = tonumber(ARGV[2]), -- version of the topic's settings that the caller has cached
  shards = tonumber(ARGV[3]),       -- the topic's shard count, as the caller has cached it
  clock_ms = tonumber(ARGV[4]),     -- the caller's clock when it sent the script
  max_skew_ms = tonumber(ARGV[5]),
  lineage = ARGV[6],                -- random tag of this call; tells histories apart that diverge at a failover
  not_after_ms = tonumber(ARGV[7]), -- the call is rejected after this time; 0 for no limit
  -- For detecting lost writes (see find_rollback): the calling process's name, or '' to skip the check.
  process = ARGV[8],
  acked = tonumber(ARGV[9]),        -- this process's call count in the last reply that replicas confirmed
  confirmed = ARGV[10],             -- 'RECOVERY STORE_MS SEQUENCE', taken from the last confirmed reply
}
local ARGS = 10
local PROCESS_KEPT_MS = 7200000   -- a process's call counter may be deleted after this long without a call
local NAMES_STEP = 64             -- hash fields scanned for unused call counters when a new process appears

local FORMAT = 5                  -- the storage format that these scripts read and write
local MAX_MS = 9007199254740991   -- 2^53 - 1: the largest integer that a Lua number holds exactly
-- 2^52, added to the score of a ready task that waits for a slot of its key (see key_slots.lua). Lua's own
-- conversion to text would round such a score; pass it to a command as a number, or format it with '%.0f'.
local WAITING = 4503599627370496

local SCHEDULED, READY, LEASED, SUCCEEDED, DEAD, CANCELLED, PURGED = 1, 2, 3, 4, 5, 6, 7
local NAME = { 'scheduled', 'ready', 'leased', 'succeeded', 'dead', 'cancelled', 'purged' }
-- For each state, the sorted set that lists its tasks.
local INDEX = { K.tasks, K.ready, K.leases, K.finished, K.dead, K.finished, K.finished }
-- For each state, whether its tasks are "held": they keep their payload and count towards the topic's max_tasks
-- and max_bytes. The counter of a held state is a current count; the counters of the other states only grow.
local HELD = { true, true, true, false, true, false, false }

-- Values of a task's `verdict`: how a worker last ended a lease. The verdict is stored with that lease's token
-- (`settled_token`), so that a retried ack, nack, release or snooze is recognized and succeeds again.
local NONE, ACKED, RETRIED, DEAD_LETTERED, RELEASED, SNOOZED = 0, 1, 2, 3, 4, 5
-- The `verdict` of a leased task that has a successor; other leased tasks have NONE.
local FOLLOWED = 6
-- The `verdict` of a marked task whose lease was ended by run_again.lua.
local LAST_RUN = 7
-- The `request_id` of a marked task; other held tasks have ''. It is not UTF-8, so no request has this id.
-- Scripts of 0.10.0 keep the field without reading it, so they may leave a marked task waiting or dead.
local MARK = '\255'

local COUNTERS = {
  'enqueued', 'scheduled', 'ready', 'leased', 'succeeded', 'dead', 'cancelled', 'purged',
  'set_aside', 'stray',
}
-- The fields of the shard's control hash, with their defaults. begin() loads them. Each field costs as much to
-- read as a small command, so the script loader drops the fields that a script never names; they are nil in
-- that script.
local control = {
  uid = false,              -- unique id of the topic that owns the shard
  lineage = '',             -- random tag of the last call that changed a task
  nonce = false,            -- random secret of the scheduler that leads the shard
  policies = '',            -- table of packed retry policies, which payload records refer to by number
  moving = false,           -- position of a migration in progress (see migrate.lua); else false
  lost = false,             -- 'RECOVERY UID' if confirmed writes were lost; see find_rollback()
  limits = '',              -- concurrency limit and rate limit (see limits.lua); '' for none
  -- The remaining fields are whole numbers, and default to 0.
  format = 0,
  shards = 0,
  settings_revision = 0,
  paused = 0,
  deleting = 0,
  max_tasks = 0,
  retention_ms = 0,
  journal = 0,
  journal_max = 0,
  sequence = 0,
  -- The latest time that the shard has seen. It keeps the shard's time from going backwards.
  mark_ms = 0,
  -- The sequence number at which the last purge began. Tasks enqueued up to then count as purged.
  purge_cut = 0,
  epoch = 0,
  leader_until_ms = 0,
  erased = 0,
  -- Grows each time an operator accepts a loss of confirmed writes (see accept_rollback.lua).
  recovery = 0,
  max_bytes = 0,
  bytes_from = 0,           -- sequence number when max_bytes was turned on; only later tasks count towards it
  dead_retention_ms = 0,    -- how long dead tasks are kept; 0 for no limit
  has_options = 0,          -- 1 once a task with options was enqueued; until then no task has a deadline
  has_successors = 0,       -- 1 once a successor was stored; until then no script looks for its records
  has_key_limits = 0,       -- 1 once a task with a key limit was enqueued; until then no task waits for a slot
  awaited_until_ms = 0,     -- until this time a caller may wait for a task to end, so ends publish a 'done' hint
  -- Event counters for statistics, incremented by count_event().
  failed_attempts = 0,
  dead_lettered = 0,
  expired_tasks = 0,
  retention_purged = 0,
  ['n:bytes'] = 0,          -- total size of the stored payloads and headers; tracked only if max_bytes is set
  ['n:enqueued'] = 0,
  ['n:scheduled'] = 0,
  ['n:ready'] = 0,
  ['n:leased'] = 0,
  ['n:succeeded'] = 0,
  ['n:dead'] = 0,
  ['n:cancelled'] = 0,
  ['n:purged'] = 0,
  ['n:set_aside'] = 0,      -- tasks that were quarantined because their payload record is unreadable
  ['n:stray'] = 0,          -- index entries that were removed because no matching task exists
}
local control_changes = {}
local now = 0             -- the store's time for this call, in ms; never less than that of an earlier call

local process_count = 0   -- number of calls that the calling process has made to this shard, including this call

-- Builds the reply that rejects the whole call.
local function refuse(status, detail)
  -- Do a dummy write, because a rejection needs the replicas' confirmation like any other reply: a master that
  -- was replaced may wrongly say that a topic is being deleted. WAIT returns at once if nothing was written, so
  -- a master that is cut off from its replicas would look healthy. The field is deleted again so that a
  -- rejected call neither creates a shard nor changes a shard of a newer format.
  redis.call('HSET', K.control, 'refused', 1)
  redis.call('HDEL', K.control, 'refused')
  return { status, now, control.sequence or 0, control.lineage or '', detail or '' }
end

-- Converts a sorted-set score to whole ms between 0 and MAX_MS. A score that was edited by hand can be any
-- number.
local function as_ms(score)
  local ms = tonumber(score)
  if not ms or ms ~= ms or ms < 0 then return 0 end
  if ms > MAX_MS then return MAX_MS end
  return math.floor(ms)
end

-- Returns the lowest score in a sorted set, or nil if the set is empty. Flushes the buffered writes first.
local function first_score(key)
  local head = run('ZRANGE', key, 0, 0, 'WITHSCORES')
  return head[2] and as_ms(head[2])
end

-- Returns the lowest score in a sorted set after skipping `count` entries, or nil. Ignores buffered writes.
local function score_behind(key, count)
  local entry = read('ZRANGE', key, count, count, 'WITHSCORES')
  return entry[2] and as_ms(entry[2])
end

-- Returns the number of deliverable tasks, which come first in the ready index. Ignores buffered writes.
local function count_deliverable()
  if control.has_key_limits == 0 then return read('ZCARD', K.ready) end
  return read('ZCOUNT', K.ready, '-inf', WAITING - 1)
end

local function process_field(name) return 'p:' .. name end

-- Detects that the store has lost confirmed writes, for example after a power loss. Returns a description of
-- the loss, or nil. `seen` is the calling process's stored call counter.
--
-- The shard counts the calls of each process, and the process sends back the count from its last confirmed
-- reply. If the stored count is lower, writes were lost. One counter for all processes would not do: calls from
-- the others would push it past the gap. A detected loss is stored, so that it also blocks other processes and
-- survives a restart of this process.
local function find_rollback(seen, accepts_loss)
  if CALL.process == '' then return nil end
  process_count = seen and tonumber(seen:match('^%d+')) or 0
  local same_life = (not control.uid or control.uid == CALL.uid) and control.erased == 0
  if CALL.acked > process_count then
    local recovery, confirmed_ms, sequence = CALL.confirmed:match('^(%d+) (%d+) (%d+)$')
    -- The process's call counter may be missing just because the cleanup below deletes the counters of idle
    -- processes. Assume so if the shard's sequence has not gone backwards and the last confirmed call is old:
    -- either no later than names_removed_ms, which the cleanup sets, or PROCESS_KEPT_MS before the shard's time.
    -- After a reset of the shard's clock, only one of the two may hold.
    local removed_ms = tonumber(redis.call('HGET', K.control, 'names_removed_ms') or 0) or 0
    local expired = not seen and control.sequence >= tonumber(sequence)
      and tonumber(confirmed_ms) <= math.max(removed_ms, control.mark_ms - PROCESS_KEPT_MS)
    if same_life and not expired and control.recovery <= tonumber(recovery) then
      redis.call('HSET', K.control, 'lost', string.format('%.0f ', recovery + 1) .. CALL.uid)
      return string.format('process %s has had %.0f calls confirmed, the store knows of %.0f',
        CALL.process, CALL.acked, process_count)
    end
    process_count = CALL.acked
  end
  if control.lost and same_life and not accepts_loss then
    local recovery, uid = control.lost:match('^(%d+) (.*)$')
    if uid == CALL.uid and control.recovery < tonumber(recovery) then
      return 'detected earlier on ' .. K.control .. ', and not accepted yet'
    end
  end
  if not seen then
    -- A new process has appeared, so delete some call counters of idle processes. Scan only one page per call:
    -- a process in a crash loop leaves thousands of counters, too many for one script.
    local cursor = (redis.call('HGET', K.control, 'names_cursor') or '0'):match('^%d+$') or '0'
    local page = redis.call('HSCAN', K.control, cursor, 'COUNT', NAMES_STEP)
    if page[1] ~= '0' then
      redis.call('HSET', K.control, 'names_cursor', page[1])
    elseif cursor ~= '0' then
      redis.call('HDEL', K.control, 'names_cursor')
    end
    local stale, removed_ms = {}, 0
    local fields = page[2]
    for i = 1, #fields, 2 do
      local used_ms = fields[i]:sub(1, 2) == 'p:' and tonumber(fields[i + 1]:match(' (%d+)$') or 0)
      if used_ms and used_ms < control.mark_ms - PROCESS_KEPT_MS then
        stale[#stale + 1], removed_ms = fields[i], math.max(removed_ms, used_ms)
      end
    end
    if #stale > 0 then
      redis.call('HDEL', K.control, unpack(stale))
      removed_ms = math.max(removed_ms, tonumber(redis.call('HGET', K.control, 'names_removed_ms') or 0) or 0)
      redis.call('HSET', K.control, 'names_removed_ms', string.format('%.0f', removed_ms))
    end
  end
  process_count = process_count + 1
end

-- Returns whether the shard exists and still needs migrate.lua.
local function is_outdated()
  return control.moving or control.uid and control.format < FORMAT
end

-- Starts a shard script. Loads the control hash, then checks storage format, key types, lost writes, the
-- caller's cached topic, the clocks and the request's deadline. Returns nil, or the rejection to reply with.
--
-- Options:
--   writes_at_end    Skip checking all key types in advance. Only for scripts that write nothing before
--                    finish(), which checks the keys that it writes; a read checks its own key.
--   any_format       Accept a shard of an older format.
--   any_topic        Do not compare the caller's cached topic with the shard's.
--   while_deleting   Run even if the topic is being deleted.
--   any_clock        Skip both clock checks, and use the last time that the shard has seen.
--   any_mark         Allow the store's clock to be far behind the last time that the shard has seen.
--   accepts_loss     Run even if an earlier call has detected lost writes.
local function begin(options)
  options = options or {}
  local fields, count = {}, 0
  for name in pairs(control) do
    count = count + 1
    fields[count] = name
  end
  fields[count + 1] = process_field(CALL.process)
  local values = read('HMGET', K.control, unpack(fields))
  local unreadable_field
  for i = 1, count do
    local name, value = fields[i], values[i]
    if value and control[name] == 0 then
      value = tonumber(value)
      if not value or value % 1 ~= 0 or value < 0 or value > MAX_MS then unreadable_field, value = name, nil end
    end
    if value then control[name] = value end
  end

  -- Check this first, because a newer format may have other fields and key types.
  if control.format > FORMAT then return refuse('FORMAT', K.control .. ' has format ' .. control.format) end
  if unreadable_field then
    return refuse('MALFORMED', K.control .. ' field ' .. unreadable_field .. ' is not a whole number')
  end
  if is_outdated() and not options.any_format then return refuse('OLD_FORMAT') end
  if not options.writes_at_end then check_types() end
  local rollback = find_rollback(values[count + 1], options.accepts_loss)
  if rollback then return refuse('ROLLBACK', rollback) end
  -- Deleting a topic erases its shards' settings. Skip the comparison for such a shard, so that an interrupted
  -- deletion can be run again.
  local erased = options.while_deleting and control.uid == CALL.uid and control.erased == 1
  if not options.any_topic and not erased and (control.uid ~= CALL.uid
      or control.settings_revision ~= CALL.settings_revision
      or control.shards ~= CALL.shards) then
    return refuse('TOPIC_CHANGED')
  end

  -- Reject the call if the store's clock is far from the caller's, or far behind a time that the shard has
  -- already seen. The shard's time never goes backwards, so accepting one reading that is an hour ahead would
  -- freeze the shard for an hour.
  local clock = now_ms()
  if not options.any_clock then
    if math.abs(clock - CALL.clock_ms) > CALL.max_skew_ms then
      -- Put the store's time into the rejection, so that the caller can tell a delayed request from a wrong
      -- clock.
      now = clock
      return refuse('CLOCK_UNSAFE', string.format(
        'the store says %.0f ms, the caller %.0f ms', clock, CALL.clock_ms))
    end
    if not options.any_mark and control.mark_ms - clock > CALL.max_skew_ms then
      return refuse('CLOCK_UNSAFE', string.format(
        'the store says %.0f ms, but has been at %.0f ms', clock, control.mark_ms))
    end
  end
  now = math.max(clock, control.mark_ms)
  -- If the clock was not checked it may be wrong, so do not let it advance the shard's time.
  if options.any_clock then now = control.mark_ms end
  if CALL.not_after_ms > 0 and now > CALL.not_after_ms then
    return refuse('REQUEST_EXPIRED')
  end
  if control.deleting == 1 and not options.while_deleting then
    return refuse('TOPIC_DELETING')
  end
  -- Advance the sequence on every call, so that even a read-only script writes. WAIT confirms only the
  -- connection's last write: without a new write, a "not found" from a master that was replaced would pass as
  -- confirmed.
  control.sequence = control.sequence + 1
end

-- Publishes a wake-up hint. Hints may be lost, so they only affect latency. The kinds are:
--   due              Tells schedulers that the shard has work at time `value`.
--   ready            Tells servers with waiting Retrieve calls that `value` tasks are ready.
--   free             Tells schedulers that the leader has resigned, and that the next work is at time `value`.
--   done             Tells servers with waiting GetTask calls which tasks have ended. `value` is a text.
local function hint(kind, value)
  redis.call('PUBLISH', 'ddq:hints',
    string.format(kind == 'done' and '%s %s %s' or '%s %s %.0f', kind, K.control:match('{.*}'), value))
end

-- If the topic has delivery limits and this script ended leases, publishes a 'ready' hint. Tasks that the
-- concurrency limit held back can be leased now, and a Retrieve call on any server may be waiting for them.
local function announce_room()
  local ended = -(counts.leased or 0)
  if control.limits == '' or ended <= 0 then return end
  local ready = control.has_key_limits == 1 and count_deliverable() or control['n:ready'] + (counts.ready or 0)
  if ready > 0 and control.paused == 0 then hint('ready', math.min(ended, ready)) end
end

-- Sets a field of the control hash. The write is buffered until finish().
local function set_control(name, value)
  control[name] = value
  control_changes[name] = value
end

-- Increments an event counter, such as failed_attempts. Event counters are only statistics: unlike the task
-- counters, they need not add up to the number of enqueued tasks (guarantee G11). Pass the name as a literal,
-- or the script loader drops the field.
local function count_event(name)
  set_control(name, control[name] + 1)
end

-- Set if this script scheduled a successor or added the shard's earliest task deadline; finish() tells schedulers.
local due_hint_ms
-- Set to the hashes of the ids of the tasks that this script has ended, if a caller may wait for them.
local done_hashes
-- Set to fill_slots() of key_slots.lua if this script may have left a key with a free slot.
local before_finish

-- Ends a shard script: flushes the buffered writes, updates the control hash and builds the reply. The reply is
-- {'OK', now, sequence, lineage, the script's results ..., {process's call count, recovery}}.
local function finish(...)
  if before_finish then before_finish() end
  write_changes()
  announce_room()
  if due_hint_ms then hint('due', due_hint_ms) end
  if done_hashes then hint('done', table.concat(done_hashes, ',')) end
  local fields = {
    'sequence', control.sequence, 'mark_ms', now, 'lineage', control.lineage,
  }
  for name, value in pairs(control_changes) do
    fields[#fields + 1] = name
    fields[#fields + 1] = value
  end
  for name, by in pairs(counts) do
    fields[#fields + 1] = 'n:' .. name
    -- Never store a negative counter, which would make begin() reject every later call. A counter could drop
    -- below 0 when a task that was inserted by hand, and so never counted, is removed.
    fields[#fields + 1] = math.max(0, control['n:' .. name] + by)
  end
  if CALL.process ~= '' then
    fields[#fields + 1] = process_field(CALL.process)
    fields[#fields + 1] = string.format('%d %d', process_count, now)
  end
  redis.call('HSET', K.control, unpack(fields))
  local reply = { 'OK', now, control.sequence, control.lineage, ... }
  reply[#reply + 1] = { process_count, control.recovery }
  return reply
end
