-- purge_dead: deletes the given dead tasks, or one batch of all dead tasks (DEAD -> PURGED). Tasks that die
-- after the request's first call are left alone.
-- flags: allow-oom
-- argv: request_id        the same in all calls of one request; the progress is stored under it
-- argv: limit             maximum number of index entries to process if no ids are given; 0 only stores the progress
-- argv: 1 per task: id; without ids, all dead tasks are deleted
-- returns: {number purged, done}, then {status} per id; if there are fewer results than ids, send the rest again
-- returns:   done         1 if the request is complete; 0 if the caller must call again
-- returns:   OK           the task is purged, by this call or an earlier call of this request
-- returns:   NOT_DEAD     the task is not dead, or died after the request began
-- returns:   NOT_FOUND    no task has this id
-- returns:   MALFORMED    a stored record of the task is damaged
local refusal = begin()
if refusal then return refusal end

local problem, progress, results = each_dead('purge dead', 'purged dead', purge_task)
if problem then return problem end
return finish(progress, results)
