-- run_again: acks leased tasks and atomically schedules the next run of each as a new task with the same id.
-- A marked task is cancelled instead.
-- flags: allow-oom
-- argv: 5 per task:
-- argv:   id              the task's id
-- argv:   token           the lease token
-- argv:   schedule        'delay' if value_ms counts from now, 'at' if it counts from 1970
-- argv:   value_ms        the delay or due time of the next run
-- argv:   content         digest, headers length, headers and payload of the next run; '' to keep the current
-- argv:                   content
-- returns: {status, revision, incarnation, due_ms} per task; if there are fewer results than tasks, send the
-- returns:   rest again
-- returns:   OK           the next run is scheduled, by this call or an earlier call with this token; due_ms
-- returns:                is 0 if the task was cancelled instead, and the other values are then its own
-- returns:   LEASE_LOST   the token is not valid for the task any more; nothing changed
-- returns:   NOT_FOUND    no task has this id
-- returns:   MALFORMED    a stored record of the task or of the request is damaged
--
-- The new task replaces the state record that would identify a retry, so the result is stored under the lease
-- token. Without it, a retry could not be told from the request of a worker that has lost its lease.
local refusal = begin()
if refusal then return refusal end

-- Offsets in the `content` argument: a 16-byte digest, the 4-byte headers length, then the headers and the
-- payload.
local LENGTH_AT, CONTENT_AT = 17, 21

local function hex(bytes)
  return (bytes:gsub('.', function(byte) return string.format('%02x', byte:byte()) end))
end

local head_ms = first_score(K.tasks)
local earliest_ms
local results = each_item(ARGS + 1, 5, function(id, at)
  local t = load(id)
  local id, token, schedule = ARGV[at], ARGV[at + 1], ARGV[at + 2]
  local value_ms, content = tonumber(ARGV[at + 3]), ARGV[at + 4]
  local done = recall_numbers('next', hex(token), id, 2)
  if done then
    return 'OK', done[1], done[1], done[2]
  elseif done == false then
    return 'MALFORMED', 0, 0, 0
  elseif t and #token > 0 and t.token == token and t.state <= LEASED then
    local is_followed = t.verdict == FOLLOWED
    if t.request_id == MARK then
      t.settled_token, t.verdict = token, LAST_RUN
      end_as_cancelled('run_again', t)
      local revision, incarnation = t.revision, t.incarnation
      if is_followed then settle_followed('last', id, token, revision, incarnation) end
      return 'OK', revision, incarnation, 0
    end
    local asked_ms = schedule == 'delay' and now + value_ms or value_ms
    local due_ms = math.max(asked_ms, now)
    local extra = t.options ~= '' and {
      options = t.options, origin = t.origin, deadline_ms = deadline_of(t.options, asked_ms, due_ms),
    } or nil
    local policy, length, digest = packed_policy(t.record), nil, nil
    if content == '' then
      length, digest = struct.pack('>I4', headers_bytes(t.record)), task_digest(t)
      content = t.record:sub(head_bytes(t.record) + 1)
    else
      length, digest = content:sub(LENGTH_AT, CONTENT_AT - 1), content:sub(1, LENGTH_AT - 1)
      content = content:sub(CONTENT_AT)
    end
    t.settled_token, t.verdict, t.token = token, ACKED, ''
    transition('ack', t, SUCCEEDED, now)
    forget(id)
    local incarnation = create(id, true, now, due_ms, policy .. length, digest, content, extra)
    remember('next', hex(token), id, struct.pack('>I8I8', incarnation, due_ms))
    earliest_ms = earlier(earliest_ms, due_ms)
    if is_followed then schedule_successor(id) end
    return 'OK', incarnation, incarnation, due_ms
  elseif t and t.settled_token == token and t.verdict == LAST_RUN then
    return 'OK', t.revision, t.incarnation, 0
  end
  local status, revision, incarnation =
    settled_or('last', id, token, t and 'LEASE_LOST' or unreadable(t), t and t.revision or 0, 0)
  return status, revision, incarnation, 0
end)
hint_if_earlier(head_ms, earliest_ms)
return finish(results)
