-- ack: marks leased tasks as succeeded (LEASED -> SUCCEEDED). The token of an expired lease is still accepted
-- while the task waits for its retry, until the task is leased again.
-- flags: allow-oom
-- argv: 2 per task: id, lease token
-- returns: {status, revision} per task; if there are fewer results than tasks, send the rest again
-- returns:   OK           the task succeeded, by this call or an earlier ack with this token
-- returns:   LEASE_LOST   the token is not valid for the task any more; nothing changed
-- returns:   NOT_FOUND    no task has this id
-- returns:   MALFORMED    a stored record of the task is damaged
local refusal = begin({ writes_at_end = true })
if refusal then return refusal end

return finish(each_item(ARGS + 1, 2, function(id, at)
  local token = ARGV[at + 1]
  local t = load(id)
  if not t then
    return settled_or('ack', id, token, unreadable(t), 0)
  elseif #token > 0 and t.token == token and t.state <= LEASED then
    local is_followed = t.verdict == FOLLOWED
    t.settled_token, t.verdict, t.token = token, ACKED, ''
    transition('ack', t, SUCCEEDED, now, t.state == LEASED)
    if is_followed then return settle_followed('ack', id, token, t.revision) end
    return 'OK', t.revision
  elseif t.settled_token == token and t.verdict == ACKED then
    return 'OK', t.revision
  end
  return settled_or('ack', id, token, 'LEASE_LOST', t.revision)
end))
