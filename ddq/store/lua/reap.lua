-- reap: ends one batch of expired leases as failed attempts (LEASED -> SCHEDULED with backoff, or DEAD). If a
-- lease never reached a worker, its attempt is not counted. A marked task is cancelled in either case. Only the
-- shard's leading scheduler may call it.
-- flags: allow-oom
-- argv: nonce             the nonce of the caller's leadership
-- argv: epoch             the epoch of the caller's leadership
-- argv: lease_ms          the leadership is renewed for this long
-- argv: 1 per lease to process: a random number in [0, 1) for the backoff's jitter
-- returns: {status, moved, next_due_ms, next_expiry_ms, next_collect_ms, next_deadline_ms}
-- returns:   OK           `moved` leases were ended; call again if next_expiry_ms has passed
-- returns:   NOT_LEADER   the caller is no longer the leader; no task was moved
--
-- A task that waits for its retry keeps the expired token, so the worker can still ack it until it is leased
-- again. Work that finished during an outage is therefore not repeated.
local refusal = begin()
if refusal then return refusal end

-- The journal records the caller's epoch, not the shard's, so that a move by a former leader would show up
-- there.
acting_nonce, acting_epoch = ARGV[ARGS + 1], tonumber(ARGV[ARGS + 2])
if not is_leader(ARGV[ARGS + 1], tonumber(ARGV[ARGS + 2])) then
  return finish({ 'NOT_LEADER', 0, next_wake_up() })
end
redis.call('HSET', K.control, 'leader_until_ms', now + tonumber(ARGV[ARGS + 3]))

local randoms = ARGS + 3
local moved = 0
local expired = run('ZRANGEBYSCORE', K.leases, '-inf', string.format('%.0f', now),
  'LIMIT', 0, #ARGV - randoms)
for i, id in ipairs(expired) do
  if not read_ahead(expired, i, 1) then break end
  local t = examine(id, LEASED)
  local is_followed = t and t.verdict == FOLLOWED
  if is_followed then t.verdict = NONE end
  if t and is_unsent(t.token) then
    refund(t)
    moved = moved + 1
  elseif t then
    local token = t.token
    t.last_error = 'the lease of attempt ' .. t.attempt .. ' expired'
    end_attempt('expire', t, -1, t.attempt >= policy_of(t).max_attempts, tonumber(ARGV[randoms + i]))
    -- Keep a record of the expired lease. After an outage a server may still report that it never sent the
    -- lease to a worker, and withdraw.lua then needs the record to refund the attempt.
    if #token == 16 then
      remember('expired', token_name(token), nil, pack_bytes('>I8', t.revision) .. id,
        now + control.retention_ms)
    end
    moved = moved + 1
  else
    rescue_successor(id)
  end
  if is_followed then schedule_successor(id) end
end
return finish({ 'OK', moved, next_wake_up() })
