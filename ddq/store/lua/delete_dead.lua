-- delete_dead: deletes dead tasks (DEAD -> PURGED).
-- flags: allow-oom
-- argv: 2 per task: id, expected
-- argv:   expected        the revision that the task must have; '' for any
-- returns: {status, revision} per task; if there are fewer results than tasks, send the rest again
-- returns:   OK           the task is purged, by this call or earlier
-- returns:   NOT_DEAD     the task is in another state
-- returns:   REVISION     the task does not have the expected revision
-- returns:   NOT_FOUND    no task has this id
-- returns:   MALFORMED    a stored record of the task is damaged
local refusal = begin()
if refusal then return refusal end

return finish(each_item(ARGS + 1, 2, function(id, at)
  local t, expected = load(id), ARGV[at + 1]
  if not t then return unreadable(t), 0 end
  if t.state == PURGED then return 'OK', t.revision end
  if t.state ~= DEAD then return 'NOT_DEAD', t.revision end
  if expected ~= '' and tonumber(expected) ~= t.revision then return 'REVISION', t.revision end
  purge_task(t)
  return 'OK', t.revision
end))
