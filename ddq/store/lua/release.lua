-- release: returns leased tasks to the queue without counting the attempt (LEASED -> READY). A marked task is
-- cancelled instead.
-- flags: allow-oom
-- argv: 2 per task: id, lease token
-- returns: {status, revision} per task; if there are fewer results than tasks, send the rest again
-- returns:   OK           the task is released, by this call or an earlier release with this token
-- returns:   LEASE_LOST   the token is not valid for the task any more; nothing changed
-- returns:   NOT_FOUND    no task has this id
-- returns:   MALFORMED    a stored record of the task is damaged
local refusal = begin()
if refusal then return refusal end

local released = 0
local results = each_item(ARGS + 1, 2, function(id, at)
  local t = load(id)
  local token = ARGV[at + 1]
  if not t then
    return settled_or('release', id, token, unreadable(t), 0)
  elseif t.state == LEASED and t.token == token then
    local is_followed = t.verdict == FOLLOWED
    t.settled_token, t.verdict, t.token = token, RELEASED, ''
    t.attempt = t.attempt - 1
    if t.request_id == MARK then end_as_cancelled('release', t) else transition('release', t, READY, t.due_ms) end
    if is_followed then return settle_followed('release', id, token, t.revision) end
    if t.state == READY then released = released + 1 end
    return 'OK', t.revision
  elseif t.settled_token == token and t.verdict == RELEASED then
    return 'OK', t.revision
  end
  return settled_or('release', id, token, 'LEASE_LOST', t.revision)
end)
if released > 0 then hint('ready', released) end
return finish(results)
