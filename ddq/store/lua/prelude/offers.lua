-- Tracks whether a lease ever left a server, so that a lease which no worker received does not use up an
-- attempt.
--
-- An "offer" is one reply of retrieve.lua that contains the lease. The first offer grants the lease, and each
-- retry with the same request_id is another offer. A server withdraws an offer that it could not send to its
-- client (withdraw.lua). If all offers of a lease were withdrawn, its attempt is refunded when the lease
-- expires.
--
-- These request records hold the state. Each is named by a token in hex; an offer by the first token of its
-- call.
--   anonymous        The leases of a first offer that had no request_id.
--   repeat           The leases of a retry's offer. Emptied when that offer is withdrawn.
--   offers           Per lease: 1 unless its first offer was withdrawn, and the number of retries not
--                    withdrawn. No record means a first offer and no retries.
--   expired          Per expired lease: the task's revision after the expiry, and the task's id.

-- How long the delivery counts of a lease are kept. This must exceed both the longest lease and the time for
-- which a server retries a withdrawal. If the counts expired sooner, a lease that a retried request delivered
-- could be taken for undelivered, and its attempt refunded.
local OFFERS_KEPT_MS = 86400000

local function token_name(token)
  return string.format('%08x%08x%08x%08x', unpack_bytes('>I4I4I4I4', token))
end

-- Parses a stored list of leases, each a 2-byte id length, the id and a 16-byte token. Returns {id, token, id,
-- token ...}.
local function unpack_leases(record)
  local leases, at = {}, 1
  while at + 1 <= #record do
    local length = unpack_bytes('>I2', record, at)
    if at + 17 + length > #record then break end
    leases[#leases + 1] = packed_id(record:sub(at + 2, at + 1 + length))
    leases[#leases + 1] = record:sub(at + 2 + length, at + 17 + length)
    at = at + 18 + length
  end
  return leases
end

local has_met_result = false   -- true once peek_state() has read a tombstone with a result

-- Returns a task's unpacked state record without reading its payload. The id may have been reused for a much
-- larger task since the lease was granted. May return nil for a finished task: the results of one offer's tasks
-- can add up to 64 MiB.
local function peek_state(id)
  if has_met_result and get_score(K.finished, id) then return nil end
  local state = get_field(K.states, id)
  state = state and unpack_state({}, state)
  if state and stored_result(state) ~= '' then has_met_result = true end
  return state
end

-- Returns two counts of the replies that contained a lease and were not withdrawn as unsent: the original reply
-- (1 or 0), and the replies to retries of the request.
local function offers_of(token)
  local numbers = #token == 16 and recall_numbers('offers', token_name(token), nil, 2)
  if not numbers then return 1, 0 end
  return numbers[1], numbers[2]
end

local function set_offers(token, first, repeats)
  remember('offers', token_name(token), nil, pack_bytes('>I8I8', first, repeats), now + OFFERS_KEPT_MS)
end

-- Returns whether no worker can have the lease, because every reply that contained it was withdrawn as unsent.
local function is_unsent(token)
  local first, repeats = offers_of(token)
  return first + repeats == 0
end

-- Reschedules a task whose lease never reached a worker. The attempt is not counted, and there is no backoff.
local function refund(t)
  t.attempt, t.token = t.attempt - 1, ''
  if t.request_id == MARK then return end_as_cancelled('refund', t) end
  t.due_ms = now
  transition('refund', t, SCHEDULED, now)
end
