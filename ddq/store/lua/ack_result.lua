-- ack_result: acks tasks as ack.lua does, and stores each task's result in its tombstone. A result that exceeds
-- the shard's budget is dropped, and its task still succeeds.
-- flags: allow-oom
-- argv: budget_bytes      size of the results that the shard accepts per tombstone retention
-- argv: 3 per task: id, lease token, result (as stored_result() in prelude/records.lua returns it; or the byte 3,
-- argv:                   the value's length in 4 bytes, the value, and a short form of the value)
-- returns: {status, revision, first byte of the stored result or '', 1 if an earlier ack finished the task or
-- returns:   else 0} per task; if there are fewer results than tasks, send the rest again
-- returns:   OK           the task succeeded, by this call or an earlier ack with this token
-- returns:   LEASE_LOST   the token is not valid for the task any more; nothing changed
-- returns:   NOT_FOUND    no task has this id
-- returns:   MALFORMED    a stored record of the task is damaged
local refusal = begin({ writes_at_end = true })
if refusal then return refusal end

local OVER_BUDGET = '\2\3'
local budget_bytes = tonumber(ARGV[ARGS + 1])

-- The budget is paced like the rate limit (see prelude/limits.lua). Each result moves `until_us` forward by its
-- share of the period, up to one period from now. The stored time is capped, so that an earlier, longer retention
-- or a clock that was ahead cannot block results.
local now_us, period_us = now * 1000, math.max(control.retention_ms, RESULTS_PERIOD_MIN_MS) * 1000
local stored_us = as_ms(read('HGET', K.control, 'results_until_us'))
local until_us = math.min(math.max(stored_us, now_us), now_us + period_us)

-- Charges a value to the budget, unless more than `most_us` would then be used. Returns whether it did.
local function take(size_bytes, most_us)
  local cost_us = budget_bytes > 0 and math.ceil(size_bytes * period_us / budget_bytes)
  local fits = cost_us and until_us + cost_us <= now_us + most_us
  if fits then until_us = until_us + cost_us end
  return fits
end

-- Returns the result to store. A value with a short form may use only the first half of the budget, so that its
-- optional parts leave room for the values of other tasks.
local function charge(result)
  if byte(result) == 3 then
    local value, short_at = unpack_bytes('>I4c0', result, 2)
    if take(#value, period_us / 2) then return '\1' .. value end
    result = '\1' .. result:sub(short_at)
  end
  if byte(result) == 1 and not take(#result - 1, period_us) then return OVER_BUDGET end
  return result
end

return finish(each_item(ARGS + 2, 3, function(id, at)
  local token, result = ARGV[at + 1], ARGV[at + 2]
  local t = load(id)
  if t and #token > 0 and t.token == token and t.state <= LEASED then
    local is_followed = t.verdict == FOLLOWED
    t.settled_token, t.verdict, t.token = token, ACKED, ''
    transition('ack', t, SUCCEEDED, now, t.state == LEASED)
    local revision = t.revision
    if is_followed then
      -- The successor takes the place of the tombstone.
      settle_followed('ack', id, token, revision)
      result = ''
    elseif result ~= '' then
      result = charge(result)
      set_control('results_until_us', until_us)
      set_field(K.states, id, pack_with_result(t, result))
    end
    return 'OK', revision, result:sub(1, 1), 0
  elseif t and t.settled_token == token and t.verdict == ACKED then
    return 'OK', t.revision, stored_result(t):sub(1, 1), 1
  end
  local status, revision = settled_or('ack', id, token, t and 'LEASE_LOST' or unreadable(t), t and t.revision or 0)
  return status, revision, '', 1
end))
