-- get: reads tasks by id.
-- flags: allow-oom
-- argv: flags             a sum: 1 (full) to include the payloads and the values of results; 2 (awaited) if the
-- argv:                   caller waits for a 'done' hint
-- argv: 1 per task: id
-- returns: {status, payload record, state record, lease expiry_ms, full size of the payload record} per task,
-- returns:   then the shard's table of retry policies; if there are fewer results than tasks, send the rest
-- returns:   again
-- returns:   OK           the task exists; unless `full` is set, its payload record ends after the headers
-- returns:   NOT_FOUND    no task has this id
-- returns:   MALFORMED    a stored record of the task is damaged
local refusal = begin()
if refusal then return refusal end

-- Longer than a server waits; see ddq/server/services/result_waits.py.
local AWAITED_MS = 3000
local flags = tonumber(ARGV[ARGS + 1])
local full = flags % 2 == 1
if flags >= 2 then set_control('awaited_until_ms', now + AWAITED_MS) end
return finish(each_item(ARGS + 2, 1, function(id)
  local t = load(id)
  if not t then return unreadable(t), '', '', 0, 0 end
  -- Return no payload for a finished task, nor for a task that a running purge has yet to delete.
  local record = not t.cut_from and t.record or ''
  if record ~= '' and not full then
    record = record:sub(1, head_bytes(record) + headers_bytes(record))
  end
  local expiry_ms = t.state == LEASED and as_ms(get_score(K.leases, t.id)) or 0
  local result = stored_result(t)
  if not full and byte(result) == 1 then result = '\1' end
  return 'OK', record, pack_with_result(t, result), expiry_ms, #t.record
end), control.policies)
