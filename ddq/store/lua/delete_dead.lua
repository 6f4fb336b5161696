-- delete_dead: deletes one dead task (DEAD -> PURGED).
-- flags: allow-oom
-- argv: id                the task's id
-- argv: expected          the revision that the task must have; '' for any
-- returns: {status, revision}
-- returns:   OK           the task is purged, by this call or earlier
-- returns:   NOT_DEAD     the task is in another state
-- returns:   REVISION     the task does not have the expected revision
-- returns:   NOT_FOUND    no task has this id
-- returns:   MALFORMED    a stored record of the task is damaged
local refusal = begin()
if refusal then return refusal end

local id, expected = ARGV[ARGS + 1], ARGV[ARGS + 2]
local t = load(id)
if t == nil then return finish({ 'NOT_FOUND', 0 }) end
if t == false then return finish({ 'MALFORMED', 0 }) end
if t.state == PURGED then return finish({ 'OK', t.revision }) end
if t.state ~= DEAD then return finish({ 'NOT_DEAD', t.revision }) end
if expected ~= '' and tonumber(expected) ~= t.revision then
  return finish({ 'REVISION', t.revision })
end
purge_task(t)
return finish({ 'OK', t.revision })
