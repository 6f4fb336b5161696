-- Successors: enqueues that wait for the lease of the task with their id to end (see successor_field in
-- records.lua). Every script that ends a lease whose verdict is FOLLOWED must call schedule_successor(), except
-- a purge.

-- Stores a leased task's successor in place of any earlier successor. The arguments are as for create().
local function follow(t, since_ms, due_ms, head, digest, content, extra)
  if t.verdict == FOLLOWED then take_successor(t.id, t.options) end
  t.verdict = FOLLOWED
  transition('follow', t, LEASED, as_ms(get_score(K.leases, t.id)))
  journal_field('successor_due_ms', due_ms)
  local pack = extra and pack_payload_with_options or pack_payload
  set_field(K.payloads, successor_field(t.id), pack(t.revision, since_ms, due_ms, head, digest, content, extra))
  local key = extra and option(extra.options, KEY)
  if key then set_score(K.by_key, key_member(key, t.id), 0) end
  if control.max_bytes > 0 then count('bytes', #content) end
  if extra then set_control('has_options', 1) end
  set_control('has_successors', 1)
end

-- Removes a leased task's successor, and leaves the lease as it is.
local function unfollow(t)
  take_successor(t.id, t.options)
  t.verdict = NONE
  transition('unfollow', t, LEASED, as_ms(get_score(K.leases, t.id)))
end

-- Replaces whatever the end of a lease has left under the id with the successor. The topic's limits do not
-- apply, because the enqueue was already confirmed. This calls load(), which overwrites the caller's task table.
local function schedule_successor(id)
  local t = load(id)
  local successor = take_successor(id, t and t.options or '')
  if not successor or is_cut(successor.revision) then return end
  if t then vacate(t) else forget(id) end
  local record, due_ms = successor.record, math.max(successor.due_ms, now)
  local head = packed_policy(record) .. pack_bytes('>I4', headers_bytes(record))
  create(id, true, successor.since_ms, due_ms, head, digest_of(record), record:sub(head_bytes(record) + 1),
    successor.extra)
  journal_field('follows', successor.revision)
  due_hint_ms = math.min(due_hint_ms or due_ms, due_ms)
end

-- Schedules the successor, if there is one, of an entry that examine() has removed from the index of leases.
-- Damage to the leased task's records would otherwise lose an intact successor.
local function rescue_successor(id)
  if control.has_successors == 1 and get_field(K.payloads, successor_field(id)) then schedule_successor(id) end
end

-- Completes a request that has ended the lease of a task with a successor, and returns 'OK' and the numbers in
-- `...`. The new task replaces the state record that identifies a retry, so they are stored under the token.
local function settle_followed(kind, id, token, ...)
  if #token == 16 then
    remember(kind, token_name(token), id, pack_bytes('>' .. ('I8'):rep(select('#', ...)), ...),
      now + control.retention_ms)
  end
  schedule_successor(id)
  return 'OK', ...
end

-- Returns the result that settle_followed() has stored for a request, or else the rejection `status, ...`.
local function settled_or(kind, id, token, status, ...)
  if control.has_successors == 0 or #token ~= 16 then return status, ... end
  local done = recall_numbers(kind, token_name(token), id, select('#', ...))
  if done then return 'OK', unpack(done, 1, select('#', ...)) end
  return done == false and 'MALFORMED' or status, ...
end
