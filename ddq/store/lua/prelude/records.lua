-- Packs and unpacks the stored records of tasks and requests. ddq/store/schema/records.py is the Python
-- counterpart, and lists the size of every field.

local RECORD = 1         -- first byte of every state record, and of a payload record in the wide layout

-- A task's payload record, payloads[id], holds its unchanging data: a fixed part (the "head"), then the
-- headers, then the payload. The first byte selects the layout of the head:
--   1 (wide)         Incarnation, enqueue time, first due time, retry policy, digest, headers length.
--   2 (with options) The wide fields up to the digest (ends at byte 69), incarnation of the original enqueue,
--                    first deadline, options length (ends at byte 87), options, headers length.
--   128+ (compact)   The low 40 bits of the enqueue time and of the incarnation, one byte with the next 4 bits
--                    of both, ms from enqueue to first due time, digest, and optionally the retry policy and
--                    the headers length.
-- In the compact layout the first byte is 128, plus 64 if there are headers, plus the retry policy's number in
-- control.policies. The number 63 (OWN_POLICY) means that the policy is in the record.
--
-- The functions below use literal offsets instead of named constants, because Lua binds each constant that a
-- function uses anew on every script call.
local OWN_POLICY, POLICY_BYTES = 63, 28
local NO_HEADERS = '\0\0\0\0'

-- Returns the size of a payload record's head, the part before the headers and the payload. The result is
-- meaningless for a damaged record.
local function head_bytes(record)
  local first = byte(record, 1)
  if not first or first < 128 then
    return first == 2 and #record >= 87 and 91 + unpack_bytes('>I2', record, 86) or first == 2 and 91 or 73
  end
  return 33 + (first % 64 == 63 and 28 or 0) + (first >= 192 and 4 or 0)
end

-- Returns the size of the task's headers in a payload record. The record must not be truncated before the
-- headers.
local function headers_bytes(record)
  local first = byte(record, 1)
  return first >= 128 and first < 192 and 0 or unpack_bytes('>I4', record, head_bytes(record) - 3)
end

-- Returns a payload record's incarnation, enqueue time, first due time, and whether the task has options.
-- Returns nil if the record is missing or damaged.
local function unpack_payload(record)
  if not record or #record < 33 then return nil end
  -- Assume the common layout (compact, no headers, shared retry policy), whose head has exactly 33 bytes.
  local first, enqueued_ms, incarnation, high, wait_ms = unpack_bytes('>BI5I5BI5', record)
  if first < 128 or first >= 191 then
    if first < 128 and first ~= 1 and first ~= 2 then return nil end
    local head = head_bytes(record)
    if #record < head or #record < head + headers_bytes(record) then return nil end
    if first < 128 then
      local due_ms
      incarnation, enqueued_ms, due_ms = unpack_bytes('>I8I8I8', record, 2)
      if incarnation > MAX_MS then return nil end
      return incarnation, enqueued_ms, due_ms, first == 2
    end
  end
  local policy = first % 64
  if policy < 63 and #control.policies < (policy + 1) * 28 then return nil end
  enqueued_ms = enqueued_ms + (high - high % 16) / 16 * 2 ^ 40
  return incarnation + high % 16 * 2 ^ 40, enqueued_ms, enqueued_ms + wait_ms
end

-- Returns the content digest from a valid payload record. unpack_payload() leaves it out because each new
-- string costs an allocation, and most state changes do not need the digest.
local function digest_of(record)
  return byte(record, 1) < 128 and sub(record, 54, 69) or sub(record, 18, 33)
end

-- Returns the string that holds a valid payload record's packed retry policy, and the policy's position in it.
-- The string is the record itself or the shard's policy table.
local function locate_policy(record)
  local first = byte(record, 1)
  if first < 128 then return record, 26 end
  if first % 64 == OWN_POLICY then return record, 34 end
  return control.policies, first % 64 * POLICY_BYTES + 1
end

local function packed_policy(record)
  local source, at = locate_policy(record)
  return sub(source, at, at + POLICY_BYTES - 1)
end

-- Returns a task's retry policy as a table of numbers.
local function policy_of(t)
  local p = {}
  p.max_attempts, p.initial_backoff_ms, p.max_backoff_ms, p.multiplier_milli, p.jitter_milli =
    unpack_bytes('>I4I8I8I4I4', locate_policy(t.record))
  return p
end

-- Returns a packed retry policy's position in the shard's policy table, or OWN_POLICY if the table does not
-- have it.
local function policy_number(policy)
  for number = 0, #control.policies / POLICY_BYTES - 1 do
    local at = number * POLICY_BYTES
    if control.policies:sub(at + 1, at + POLICY_BYTES) == policy then return number end
  end
  return OWN_POLICY
end

-- Adds a retry policy to the shard's policy table, so that payload records can refer to it by number. Does
-- nothing if the table is full. Entries are never removed, because a task keeps the policy that it was enqueued
-- with.
local function keep_policy(policy)
  if policy_number(policy) ~= OWN_POLICY or #control.policies >= OWN_POLICY * POLICY_BYTES then return end
  control.policies = control.policies .. policy
  redis.call('HSET', K.control, 'policies', control.policies)
end

-- Cache for pack_payload(): the last `head` and its compact encoding. Most tasks of a batch share the same
-- head.
local coded, code, code_tail

-- Builds the payload record of a task without options: compact if the numbers fit, else wide. `head` is the packed
-- retry policy and headers length; `content` is the headers and the payload.
local function pack_payload(incarnation, enqueued_ms, due_ms, head, digest, content)
  local wait_ms = due_ms - enqueued_ms
  if incarnation >= 2 ^ 44 or enqueued_ms >= 2 ^ 44 or wait_ms >= 2 ^ 40 then
    return pack_bytes('>BI8I8I8', RECORD, incarnation, enqueued_ms, due_ms)
      .. head:sub(1, POLICY_BYTES) .. digest .. head:sub(POLICY_BYTES + 1) .. content
  end
  if coded ~= head then
    local policy, headers_length = head:sub(1, POLICY_BYTES), head:sub(POLICY_BYTES + 1)
    local number = policy_number(policy)
    coded, code, code_tail = head, 128 + number, number == OWN_POLICY and policy or ''
    if headers_length ~= NO_HEADERS then
      code, code_tail = code + 64, code_tail .. headers_length
    end
  end
  local low_ms, low_incarnation = enqueued_ms % 2 ^ 40, incarnation % 2 ^ 40
  local high = ((enqueued_ms - low_ms) * 16 + (incarnation - low_incarnation)) / 2 ^ 40
  return pack_bytes('>BI5I5BI5', code, low_ms, low_incarnation, high, wait_ms) .. digest .. code_tail .. content
end

-- Builds the payload record of a task with options. `extra` has the packed options, the deadline_ms and, for a
-- task that run_again created, the incarnation of the original enqueue (`origin`).
local function pack_payload_with_options(incarnation, enqueued_ms, due_ms, head, digest, content, extra)
  return pack_bytes('>BI8I8I8', 2, incarnation, enqueued_ms, due_ms) .. head:sub(1, POLICY_BYTES) .. digest
    .. pack_bytes('>I8I8I2', extra.origin or incarnation, extra.deadline_ms, #extra.options) .. extra.options
    .. head:sub(POLICY_BYTES + 1) .. content
end

-- Layout of a task's state record, states[id], which every state change rewrites. A task that has not changed
-- since its enqueue has no state record.
local STATE_RECORD = '>BBI8I8I4I4I4I8I8BBc0Bc0Bc0Bc0I2c0'

-- Returns the content digest of a loaded task, from its payload record or else from its tombstone.
local function task_digest(t)
  return t.record ~= '' and digest_of(t.record) or t.digest
end

local function pack_state(t)
  -- Store the content digest only after the task's payload record, which also has it, is deleted.
  local is_held = HELD[t.state]
  local digest = is_held and '' or task_digest(t)
  local token, settled_token, request_id, last_error = t.token, t.settled_token, t.request_id, t.last_error
  local record = pack_bytes(STATE_RECORD, RECORD, t.state, t.revision,
    t.incarnation, t.promotion, t.attempt, t.run, t.due_ms, t.updated_ms, t.verdict,
    #token, token, #settled_token, settled_token, #digest, digest, #request_id, request_id, #last_error, last_error)
  -- The snooze count, deadline and snooze reason are optional fields at the end of the record.
  if is_held and (t.deadline_ms > 0 or t.snooze_reason ~= '') then
    return record .. pack_bytes('>I4I8', t.snoozes, t.deadline_ms) .. t.snooze_reason
  end
  if t.snoozes == 0 then return record end
  return record .. pack_bytes('>I4', t.snoozes)
end

-- Unpacks a state record into the task table `t` and returns `t`, or nil if the record is damaged.
local function unpack_state(t, record)
  -- Use pcall, because struct.unpack raises an error on a truncated record.
  local whole, form, at
  whole, form, t.state, t.revision, t.incarnation, t.promotion, t.attempt, t.run, t.due_ms, t.updated_ms,
    t.verdict, t.token, t.settled_token, t.digest, t.request_id, t.last_error, at =
    pcall(unpack_bytes, STATE_RECORD, record)
  if not whole or form ~= RECORD or not NAME[t.state] then return nil end
  if t.revision > MAX_MS or t.incarnation > MAX_MS then return nil end
  t.snoozes, t.deadline_ms, t.snooze_reason = 0, 0, ''
  if #record < at + 3 then return t end
  t.snoozes = unpack_bytes('>I4', record, at)
  if #record >= at + 11 then
    t.deadline_ms, t.snooze_reason = unpack_bytes('>I8', record, at + 4), record:sub(at + 12)
    if t.deadline_ms > MAX_MS then return nil end
  end
  return t
end

local RESULTS_PERIOD_MIN_MS = 1000   -- of the budget for results; with a period of 0, results would cost nothing

-- A task's result is the byte 1 and the value; the byte 2 and, if it is known, one byte for the cause (ddq.v1.DropCause)
-- if the value was dropped; or '' for none. It takes the place of the snooze reason, which a tombstone does not
-- need. pack_state() leaves the result out.
local function stored_result(t)
  return t.state == SUCCEEDED and t.snooze_reason or ''
end

-- Packs a task's state record with a result. Only a succeeded task may have a result other than ''.
local function pack_with_result(t, result)
  if result == '' then return pack_state(t) end
  local snoozes = t.snoozes == 0 and pack_bytes('>I4', 0) or ''
  return pack_state(t) .. snoozes .. pack_bytes('>I8', 0) .. result
end

-- Limit on the bytes of task records that one script reads. Redis cannot read part of a hash field, so loading
-- a task reads its whole payload. At the limit a script replies for the tasks that it has processed, and the
-- caller sends the rest again.
local LOAD_BOUND = 4194304
-- Task records are read in groups of AHEAD. The first read, and any read after a task above LARGE_BYTES,
-- fetches a single task. A script therefore exceeds LOAD_BOUND by at most one group.
local AHEAD, LARGE_BYTES = 16, 16384
local cached_payloads, cached_states = hashes[K.payloads], hashes[K.states]
local ahead = 1
local loaded_bytes = 0
local group = {}   -- the list of ids that every call of read_records() reuses

-- Caches the payload and state records of the id at list[first] and of the next few ids, which are `width`
-- apart.
local function read_records(list, first, width)
  local payloads, states, ids, size = cached_payloads, cached_states, group, 0
  for at = first, math.min(#list, first + (ahead - 1) * width), width do
    local id = list[at]
    if payloads[id] == nil then
      size = size + 1
      ids[size] = id
    end
  end
  local payload_records = read('HMGET', K.payloads, unpack(ids, 1, size))
  local state_records = read('HMGET', K.states, unpack(ids, 1, size))
  local total_bytes, largest_bytes = 0, 0
  for i = 1, size do
    local id, payload, state = ids[i], payload_records[i], state_records[i]
    payloads[id] = payload
    -- Keep a cached state record, which may be a buffered write that is newer than the stored record.
    if states[id] == nil then states[id] = state end
    local bytes = #(payload or '') + #(state or '')
    total_bytes = total_bytes + bytes
    if bytes > largest_bytes then largest_bytes = bytes end
  end
  loaded_bytes = loaded_bytes + total_bytes
  ahead = largest_bytes > LARGE_BYTES and 1 or AHEAD
end

-- Makes sure that the records of the id at list[first] are cached. Returns false if the script has reached its
-- read limit (LOAD_BOUND) and must leave the task for the next call.
local function read_ahead(list, first, width)
  if cached_payloads[list[first]] ~= nil then return true end
  if loaded_bytes >= LOAD_BOUND then return false end
  read_records(list, first, width)
  return true
end

-- Returns whether a task was enqueued before the last purge of the topic began. Every script treats such a task
-- as purged even before purge.lua has deleted it, so the task cannot escape the purge by changing its state.
local function is_cut(incarnation)
  return incarnation <= control.purge_cut
end

local task   -- the task table that every call of load() reuses

-- Returns the task with this id, nil if the id is unknown, or false if the task's records are damaged. A task
-- that a purge has yet to delete is returned as PURGED, with its stored state in `cut_from`.
-- Every call returns the same table, because allocating a table costs more than reading the records. Copy any
-- field that you need after the next load().
local function load(id)
  if cached_payloads[id] == nil then read_records({ id }, 1, 1) end
  local record, state = cached_payloads[id], cached_states[id]
  if state == nil then state = get_field(K.states, id) end
  if not record and not state then return nil end
  local t = task
  if not t then
    t = {
      id = id, state = 0, revision = 0, incarnation = 0, promotion = 0, attempt = 0, run = 0, due_ms = 0,
      updated_ms = 0, verdict = 0, token = '', settled_token = '', digest = '', request_id = '',
      last_error = '', snoozes = 0, record = '', cut_from = false, options = '', origin = 0, deadline_ms = 0,
      snooze_reason = '', first_due_ms = 0,
    }
    task = t
  end
  t.id, t.record, t.cut_from, t.options = id, '', false, ''
  if state and not unpack_state(t, state) then return false end
  if not state or HELD[t.state] then
    local incarnation, _, due_ms, has_options = unpack_payload(record)
    if not incarnation or state and incarnation ~= t.incarnation then return false end
    if not state then
      t.state, t.revision, t.incarnation, t.due_ms = SCHEDULED, incarnation, incarnation, due_ms
      t.promotion, t.attempt, t.run, t.updated_ms, t.verdict, t.snoozes = 0, 0, 1, 0, NONE, 0
      t.token, t.settled_token, t.request_id, t.last_error = '', '', '', ''
      t.deadline_ms, t.snooze_reason = has_options and unpack_bytes('>I8', record, 78) or 0, ''
    end
    if has_options then t.origin, _, t.options = unpack_bytes('>I8I8I2c0', record, 70) end
    t.record, t.first_due_ms = record, due_ms
    if is_cut(incarnation) then t.cut_from, t.state = t.state, PURGED end
  end
  return t
end

-- Returns the field of the payloads hash that holds the successor of a leased task. No stored id begins with
-- these two bytes (see ids.lua). The value is a payload record whose incarnation is the leased task's revision
-- when the successor was stored.
local function successor_field(id)
  return '\1>' .. id
end

-- Returns the successor of a task, or nil if its record is missing or damaged. `extra` is as for
-- pack_payload_with_options(), or nil without options.
local function load_successor(id)
  local field = successor_field(id)
  local is_cached = hashes[K.payloads][field] ~= nil
  local record = get_field(K.payloads, field)
  if record and not is_cached then
    loaded_bytes = loaded_bytes + #record
    if #record > LARGE_BYTES then ahead = 1 end
  end
  local revision, since_ms, due_ms, has_options = unpack_payload(record)
  if not revision then return nil end
  local extra = has_options and {} or nil
  if extra then extra.origin, extra.deadline_ms, extra.options = unpack_bytes('>I8I8I2c0', record, 70) end
  return { record = record, revision = revision, since_ms = since_ms, due_ms = due_ms, extra = extra }
end

-- Request records store the result of a request under its request_id, so that a retry gets the same reply and
-- has no further effect. This function builds a record's field name. The name includes the length of the
-- request_id, because both the request_id and the task id may contain ':'.
local function request_field(kind, request_id, id)
  return kind .. ':' .. #request_id .. ':' .. request_id .. ':' .. (id or '')
end

-- Returns the stored result of an earlier request, or nil if there is none.
local function recall(kind, request_id, id)
  if request_id == '' then return nil end
  return get_field(K.requests, request_field(kind, request_id, id)) or nil
end

-- Returns the stored result of an earlier request as a list of `how_many` numbers. Returns nil if there is no
-- record, and false if the record is damaged.
local function recall_numbers(kind, request_id, id, how_many)
  local record = recall(kind, request_id, id)
  if not record then return nil end
  if #record ~= 8 * how_many then return false end
  local numbers = { unpack_bytes('>' .. ('I8'):rep(how_many), record) }
  for i = 1, how_many do
    if numbers[i] > MAX_MS then return false end
  end
  return numbers
end

-- Stores a request's result for its retries. The record is kept until the request's deadline plus twice the
-- allowed clock skew, or until `until_ms` if that is later. With a request_id that begins with 'keep:', it is
-- kept at least as long as a tombstone.
local function remember(kind, request_id, id, value, until_ms)
  if request_id == '' then return end
  local field = request_field(kind, request_id, id)
  local keep_ms = CALL.not_after_ms > 0 and CALL.not_after_ms or now
  keep_ms = math.max(keep_ms + 2 * CALL.max_skew_ms, until_ms or 0)
  if request_id:sub(1, 5) == 'keep:' then keep_ms = math.max(keep_ms, now + control.retention_ms) end
  set_field(K.requests, field, value)
  set_score(K.request_expiry, field, keep_ms)
end

-- The statuses with which a cancel or a reschedule can be rejected. Rejections are stored too: the original
-- request may arrive after its retry was rejected, and must then have no effect even if the task has changed
-- since. WRONG_FUNCTION is stored for an enqueue as well. A space and a name follow it, also in the record.
local REFUSALS = { 'ALREADY', 'LEASED', 'FINISHED', 'REVISION', 'NOT_FOUND', 'UNFOLLOWED', 'WRONG_FUNCTION' }

-- Returns the stored rejection of a request: status, revision, and the incarnation (cancel) or due time
-- (reschedule). Returns nil if the request was not rejected before, and false if the record is damaged.
local function recall_refusal(kind, request_id, id)
  local record = recall('refused ' .. kind, request_id, id)
  if not record then return nil end
  local whole, number, revision, value, at = pcall(unpack_bytes, '>I8I8I8', record)
  local status = whole and math.max(revision, value) <= MAX_MS and REFUSALS[number]
  if not status or (status == 'WRONG_FUNCTION') ~= (#record >= at) then return false end
  return status .. record:sub(at), revision, value
end

local function remember_refusal(kind, request_id, id, status, revision, value, until_ms)
  local word, rest = status:match('^(%S+)(.*)$')
  for number, name in ipairs(REFUSALS) do
    if name == word then
      remember('refused ' .. kind, request_id, id, pack_bytes('>I8I8I8', number, revision, value) .. rest, until_ms)
    end
  end
  return status, revision, value
end
