-- cancel_by_key: cancels one batch of the tasks that have a given key. Tasks enqueued after the request's first
-- call are left alone. A successor is cancelled by its own key, and counts as a cancelled task.
-- flags: allow-oom
-- argv: request_id        the same in all calls of one request; the progress is stored under it
-- argv: key               the key option of the tasks to cancel
-- argv: revoke            '1' to cancel leased tasks too
-- argv: limit             maximum number of index entries to process; 0 only stores the progress
-- returns: {cancelled, running, done}; the counts are totals over all calls of the request
-- returns:   running      leased tasks, which were marked
-- returns:   done         1 if the request is complete; 0 if the caller must call again
--
-- The scan is ordered by task id, so a task cannot escape it by changing its state between two calls.
local refusal = begin()
if refusal then return refusal end

local request_id, key = ARGV[ARGS + 1], ARGV[ARGS + 2]
local revoke, limit = ARGV[ARGS + 3] == '1', tonumber(ARGV[ARGS + 4])
-- The request's stored progress: the sequence number at its first call, the cancelled and running counts, the
-- done flag, and the last id processed. The record's name has the prefix 'key ', or migrate.lua would
-- mistake a key that looks like a UUID for a task id and rename the record.
local HEAD, HEAD_BYTES, name = '>I8I8I8B', 25, 'key ' .. key
local cut, cancelled, running, done, after = control.sequence, 0, 0, 0, ''
local record = recall('cancel key', request_id, name)
if record and #record < HEAD_BYTES then
  return refuse('MALFORMED', K.requests .. ' field ' .. request_field('cancel key', request_id, name))
elseif record then
  cut, cancelled, running, done = unpack_bytes(HEAD, record)
  after = record:sub(HEAD_BYTES + 1)
end

local ids = done == 0 and ids_of_key(key, after, math.max(limit, 1)) or {}
if #ids < math.max(limit, 1) then done = 1 end
if limit == 0 then ids = {} end
for at, id in ipairs(ids) do
  if not read_ahead(ids, at, 1) then
    done = 0
    break
  end
  after = id
  local t = load(id)
  local successor = t and t.verdict == FOLLOWED and load_successor(id)
  local successor_has_key = successor and successor.extra and option(successor.extra.options, KEY) == key
  if successor_has_key and t.state == LEASED and successor.revision <= cut then
    unfollow(t)
    cancelled = cancelled + 1
  end
  local has_key = t and option(t.options, KEY) == key
  if t ~= false and not has_key and not successor_has_key then
    -- No task with this key matches the index entry, so remove the entry. The entry of a task with damaged
    -- records (t == false) is kept, so that the task can be repaired.
    set_score(K.by_key, key_member(key, id), false)
    count('stray', 1)
  -- Compare the sequence number of the task's original enqueue (origin). A recurring task gets a new
  -- incarnation number for each run, and would otherwise escape the cancel by running between two calls.
  elseif has_key and t.state <= LEASED and t.origin <= cut then
    if t.state == LEASED and not revoke then
      mark(t)
      running = running + 1
    else
      local is_followed = t.verdict == FOLLOWED
      t.token, t.settled_token, t.verdict, t.request_id = '', '', NONE, ''
      transition('cancel', t, CANCELLED, now)
      if is_followed then schedule_successor(id) end
      cancelled = cancelled + 1
    end
  end
end
remember_progress('cancel key', request_id, name, pack_bytes(HEAD, cut, cancelled, running, done) .. after)
return finish({ cancelled, running, done })
