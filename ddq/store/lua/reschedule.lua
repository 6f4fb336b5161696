-- reschedule: changes the due time of a waiting task (SCHEDULED or READY -> SCHEDULED).
-- flags: allow-oom
-- argv: request_id        identifies retries, so that a late retry cannot undo a newer reschedule
-- argv: id                the task's id
-- argv: schedule          'delay' if value_ms counts from now, 'at' if it counts from 1970
-- argv: value_ms          the new delay or due time
-- argv: expected          the revision that the task must have; '' for any
-- argv: functions         the packed names of the functions whose calls may be rescheduled; '' for any
-- returns: {status, revision, due_ms}
-- returns:   OK           the task is rescheduled, by this call or an earlier try of this request
-- returns:   LEASED       a worker holds the task
-- returns:   FINISHED     the task has succeeded, is dead, or was cancelled or purged
-- returns:   REVISION     the task does not have the expected revision
-- returns:   WRONG_FUNCTION  the task or its successor calls another function, whose name follows after a space
-- returns:   NOT_FOUND    no task has this id
-- returns:   MALFORMED    a stored record of the task or of the request is damaged
local refusal = begin()
if refusal then return refusal end

local request_id, id, schedule = ARGV[ARGS + 1], ARGV[ARGS + 2], ARGV[ARGS + 3]
local value_ms, expected = tonumber(ARGV[ARGS + 4]), ARGV[ARGS + 5]
local done = recall_numbers('reschedule', request_id, id, 2)
if done then return finish({ 'OK', done[1], done[2] }) end
local said, revision, due_ms = recall_refusal('reschedule', request_id, id)
if said then return finish({ said, revision, due_ms }) end
local t = load(id)
if done == false or said == false or t == false then return finish({ 'MALFORMED', 0, 0 }) end
local status = t == nil and 'NOT_FOUND' or wrong_function(t, ARGV[ARGS + 6])
  or t.state == LEASED and 'LEASED' or (t.state > LEASED or t.request_id == MARK) and 'FINISHED'
  or expected ~= '' and tonumber(expected) ~= t.revision and 'REVISION'
if status then
  return finish({
    remember_refusal('reschedule', request_id, id, status, t and t.revision or 0, t and t.due_ms or 0),
  })
end

local head_ms = first_score(K.tasks)
local asked_ms = schedule == 'delay' and now + value_ms or value_ms
t.due_ms = math.max(asked_ms, now)
t.deadline_ms = deadline_of(t.options, asked_ms, t.due_ms)
-- Drop the token of an expired lease, so that a late ack from its worker cannot finish the rescheduled task.
t.token = ''
transition('reschedule', t, SCHEDULED, t.due_ms)
remember('reschedule', request_id, id, struct.pack('>I8I8', t.revision, t.due_ms))
hint_if_earlier(head_ms, t.due_ms)
return finish({ 'OK', t.revision, t.due_ms })
