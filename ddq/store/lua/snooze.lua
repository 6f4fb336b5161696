-- snooze: postpones leased tasks by a delay without counting the attempt (LEASED -> SCHEDULED). A marked task is
-- cancelled instead.
-- flags: allow-oom
-- argv: max_snoozes       how often a task may be snoozed; a redrive resets the count
-- argv: 4 per task: id, lease token, delay_ms, reason
-- returns: {status, revision, due_ms} per task; if there are fewer results than tasks, send the rest again
-- returns:   OK           the task is snoozed, by this call or an earlier snooze with this token; due_ms is 0 if
-- returns:                the task was cancelled instead
-- returns:   SNOOZED_OUT  the task was already snoozed max_snoozes times; its lease stays valid
-- returns:   LEASE_LOST   the token is not valid for the task any more; nothing changed
-- returns:   NOT_FOUND    no task has this id
-- returns:   MALFORMED    a stored record of the task is damaged
local refusal = begin()
if refusal then return refusal end

local max_snoozes = tonumber(ARGV[ARGS + 1])
local head_ms = first_score(K.tasks)
local earliest_ms
local results = each_item(ARGS + 2, 4, function(id, at)
  local t = load(id)
  local token, delay_ms = ARGV[at + 1], tonumber(ARGV[at + 2])
  if not t then
    return settled_or('snooze', id, token, unreadable(t), 0, 0)
  elseif t.state == LEASED and t.token == token then
    local is_marked = t.request_id == MARK
    if t.snoozes >= max_snoozes and not is_marked then return 'SNOOZED_OUT', t.revision, 0 end
    local is_followed = t.verdict == FOLLOWED
    t.settled_token, t.verdict, t.token = token, SNOOZED, ''
    t.attempt = t.attempt - 1
    if is_marked then
      end_as_cancelled('snooze', t)
      if is_followed then return settle_followed('snooze', id, token, t.revision, 0) end
      return 'OK', t.revision, 0
    end
    t.snoozes = t.snoozes + 1
    t.due_ms, t.snooze_reason = now + delay_ms, ARGV[at + 3]
    transition('snooze', t, SCHEDULED, t.due_ms)
    if is_followed then return settle_followed('snooze', id, token, t.revision, t.due_ms) end
    earliest_ms = earlier(earliest_ms, t.due_ms)
    return 'OK', t.revision, t.due_ms
  elseif t.settled_token == token and t.verdict == SNOOZED then
    return 'OK', t.revision, t.state == CANCELLED and 0 or t.due_ms
  end
  return settled_or('snooze', id, token, 'LEASE_LOST', t.revision, 0)
end)
hint_if_earlier(head_ms, earliest_ms)
return finish(results)
