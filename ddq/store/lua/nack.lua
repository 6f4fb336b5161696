-- nack: records failed attempts, and schedules each task for a retry or dead-letters it (LEASED -> SCHEDULED or
-- DEAD). A marked task is cancelled instead.
-- flags: allow-oom
-- argv: 7 per task:
-- argv:   id              the task's id
-- argv:   token           the lease token
-- argv:   delay_ms        delay before the retry; -1 for the retry policy's backoff
-- argv:   dead            '1' to dead-letter the task even if it has attempts left
-- argv:   error           text to store as the task's last error
-- argv:   random          a random number in [0, 1) for the backoff's jitter
-- argv:   max_attempts    replaces the retry policy's for this nack; '' for the policy's
-- returns: {status, state, revision, due_ms} per task; if there are fewer results than tasks, send the rest
-- returns:   again
-- returns:   OK           the failure is recorded, by this call or an earlier nack with this token
-- returns:   LEASE_LOST   the token is not valid for the task any more; nothing changed
-- returns:   NOT_FOUND    no task has this id
-- returns:   MALFORMED    a stored record of the task is damaged
local refusal = begin()
if refusal then return refusal end

local head_ms = first_score(K.tasks)
local earliest_ms
local results = each_item(ARGS + 1, 7, function(id, at)
  local t = load(id)
  local token, delay_ms = ARGV[at + 1], tonumber(ARGV[at + 2])
  if not t then
    return settled_or('nack', id, token, unreadable(t), 0, 0, 0)
  elseif t.state == LEASED and t.token == token then
    local max_attempts = tonumber(ARGV[at + 6]) or policy_of(t).max_attempts
    local dead = ARGV[at + 3] == '1' or t.attempt >= max_attempts
    local is_followed = t.verdict == FOLLOWED
    t.settled_token, t.verdict, t.token = token, dead and DEAD_LETTERED or RETRIED, ''
    t.last_error = ARGV[at + 4]
    end_attempt('nack', t, delay_ms, dead, tonumber(ARGV[at + 5]))
    if is_followed then return settle_followed('nack', id, token, t.state, t.revision, t.due_ms) end
    if t.state == SCHEDULED then earliest_ms = earlier(earliest_ms, t.due_ms) end
    return 'OK', t.state, t.revision, t.due_ms
  elseif t.settled_token == token and (t.verdict == RETRIED or t.verdict == DEAD_LETTERED) then
    local state = t.state == CANCELLED and CANCELLED or t.verdict == DEAD_LETTERED and DEAD or SCHEDULED
    return 'OK', state, t.revision, t.due_ms
  end
  return settled_or('nack', id, token, 'LEASE_LOST', t.state, t.revision, 0)
end)
hint_if_earlier(head_ms, earliest_ms)
return finish(results)
