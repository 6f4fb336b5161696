-- remove: cancels tasks by id (SCHEDULED or READY -> CANCELLED), and leased tasks too if the caller asks to
-- revoke the lease. The check and the removal are atomic, so a task cannot be delivered between them. Any other
-- leased task is marked. The successor of a leased task is always removed.
-- flags: allow-oom
-- argv: request_id        identifies retries of this request; '' for none
-- argv: 4 per task:
-- argv:   id              the task's id
-- argv:   revoke          '1' to cancel the task even if it is leased
-- argv:   expected        the revision that the task must have; '' for any
-- argv:   functions       the packed names of the functions whose calls may be cancelled; '' for any
-- returns: {status, revision, incarnation} per task; if there are fewer results than tasks, send the rest again
-- returns:   CANCELLED    this call cancelled the task
-- returns:   ALREADY      another request, or an earlier try of this request, cancelled the task
-- returns:   LEASED       a worker holds the task, and revoke was not set; the task is marked
-- returns:   UNFOLLOWED   as LEASED, and this request removed the task's successor
-- returns:   FINISHED     the task has succeeded, is dead or was purged
-- returns:   REVISION     the task does not have the expected revision
-- returns:   WRONG_FUNCTION  the task or its successor calls another function, whose name follows after a space
-- returns:   NOT_FOUND    no task has this id
-- returns:   MALFORMED    a stored record of the task or of the request is damaged
local refusal = begin()
if refusal then return refusal end

local request_id = ARGV[ARGS + 1]

local function refuse_cancel(id, status, t)
  return remember_refusal('cancel', request_id, id, status, t and t.revision or 0, t and t.incarnation or 0)
end

-- The files in prelude/ define the helpers. load() returns nil for a missing task and false for a damaged task.
-- The states after LEASED are the finished states. A refusal is stored, so that a retry gets the same reply.
-- A *successor* is an enqueue of the same id that waits for the lease to end; FOLLOWED marks a task that has one.
-- An *incarnation* tells apart the tasks that have used an id, and a *revision* grows with each change of a task.
return finish(each_item(ARGS + 2, 4, function(id, at)
  local t = load(id)
  local revoke = ARGV[at + 1] == '1'
  local done = recall_numbers('cancel', request_id, id, 2)
  if done then
    -- This is a retry, and a new task has taken the id since the cancel. Reply from the stored result, and
    -- leave the new task alone.
    return 'ALREADY', done[1], done[2]
  end
  local said, revision, incarnation = recall_refusal('cancel', request_id, id)
  if said then
    return said, revision, incarnation
  elseif done == false or said == false or t == false then
    return 'MALFORMED', 0, 0
  elseif t == nil then
    return refuse_cancel(id, 'NOT_FOUND')
  elseif t.state == CANCELLED and t.request_id == request_id then
    return 'ALREADY', t.revision, t.incarnation
  elseif t.state == CANCELLED then
    return refuse_cancel(id, 'ALREADY', t)
  end
  local expected = ARGV[at + 2]
  local status = wrong_function(t, ARGV[at + 3]) or t.state > LEASED and 'FINISHED'
    or expected ~= '' and tonumber(expected) ~= t.revision and 'REVISION'
  if status then return refuse_cancel(id, status, t) end
  local is_followed = t.verdict == FOLLOWED
  if is_followed then unfollow(t) end
  if t.state == LEASED and not revoke then
    mark(t)
    -- Keep the result as long as that of any cancel with an effect, so that a late retry spares a newer task or
    -- successor.
    return remember_refusal('cancel', request_id, id, is_followed and 'UNFOLLOWED' or 'LEASED', t.revision,
      t.incarnation, now + control.retention_ms)
  end
  t.token, t.settled_token, t.verdict = '', '', NONE
  t.request_id = request_id
  transition('cancel', t, CANCELLED, now)
  return 'CANCELLED', t.revision, t.incarnation
end))
