-- redrive: makes the given dead tasks, or one batch of all dead tasks, due now with a fresh set of attempts
-- (DEAD -> SCHEDULED). Tasks that die after the request's first call are left alone.
-- flags: allow-oom
-- argv: request_id        the same in all calls of one request; the progress is stored under it
-- argv: limit             maximum number of index entries to process if no ids are given; 0 only stores the progress
-- argv: 1 per task: id; without ids, all dead tasks are redriven
-- returns: {number redriven, done}, then {status} per id; if there are fewer results than ids, send the rest again
-- returns:   done         1 if the request is complete; 0 if the caller must call again
-- returns:   OK           the task is redriven, by this call or an earlier call of this request
-- returns:   NOT_DEAD     the task is not dead, or died after the request began
-- returns:   NOT_FOUND    no task has this id
-- returns:   MALFORMED    a stored record of the task is damaged
local refusal = begin()
if refusal then return refusal end

local head_ms = first_score(K.tasks)
local problem, progress, results = each_dead('redrive', 'redriven', function(t)
  t.run, t.attempt, t.snoozes, t.due_ms = t.run + 1, 0, 0, now
  t.token, t.settled_token, t.verdict = '', '', NONE
  t.snooze_reason = ''
  t.deadline_ms = deadline_of(t.options, now, now)
  transition('redrive', t, SCHEDULED, now)
end)
if problem then return problem end
if progress[1] > 0 then hint_if_earlier(head_ms, now) end
return finish(progress, results)
