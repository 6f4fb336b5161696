-- Helpers for processing many tasks: the items of a batch request, and scans of an index that take several
-- calls.

-- Calls answer(id, at) for each item of a batch, in order, and stops early at the script's read limit. The
-- items start at ARGV[first]. Each has `width` arguments and begins with a task id at ARGV[at], whose records
-- are already cached. `answer` returns up to five values, equally many for each item. Returns one flat list: the number of values per item,
-- then the values.
local function each_item(first, width, answer)
  local results, count = { 0 }, 1
  for at = first, #ARGV, width do
    if not read_ahead(ARGV, at, width) then break end
    -- Keep the results flat: for Redis, encoding a nested table in the reply costs more than processing the
    -- task.
    local status, a, b, c, d = answer(ARGV[at], at)
    if count == 1 then results[1] = d and 5 or c and 4 or b and 3 or a and 2 or 1 end
    results[count + 1] = status
    if a then results[count + 2] = a end
    if b then results[count + 3] = b end
    if c then results[count + 4] = c end
    if d then results[count + 5] = d end
    count = count + results[1]
  end
  return results
end

-- Returns the status for a task that load() did not return: NOT_FOUND for nil, MALFORMED for false.
local function unreadable(t)
  return t == nil and 'NOT_FOUND' or 'MALFORMED'
end

-- A "walk" is the stored progress of a request that scans the shard in several calls, such as a purge. It holds
-- the sequence number and time of the first call (`cut`, `cut_ms`), so that later tasks are left alone, and the
-- position to resume from: a state, and a score and id in that state's index.
local WALK_HEAD, WALK_HEAD_BYTES = '>I8I8BB', 18

-- Loads the stored progress of a request that takes several calls, or starts at the index of `first_state`.
-- Returns nil and the rejection to reply with if the record is damaged.
local function recall_walk(kind, request_id, first_state)
  local record = recall(kind, request_id)
  if not record then
    return { cut = control.sequence, cut_ms = now, state = first_state, score = '', id = '' }
  end
  if #record >= WALK_HEAD_BYTES then
    local walk = {}
    local score_bytes
    walk.cut, walk.cut_ms, walk.state, score_bytes = struct.unpack(WALK_HEAD, record)
    walk.score = record:sub(WALK_HEAD_BYTES + 1, WALK_HEAD_BYTES + score_bytes)
    walk.id = record:sub(WALK_HEAD_BYTES + 1 + score_bytes)
    if walk.cut <= control.sequence and (walk.state == 0 or INDEX[walk.state])
        and (walk.score == '' or tonumber(walk.score)) then
      return walk
    end
  end
  return nil, refuse('MALFORMED', K.requests .. ' field ' .. request_field(kind, request_id))
end

-- Stores the progress of a request for as long as a tombstone. Each call has its own deadline, so the next call
-- or a retry may come long after this one's. Without the record it would draw a new cut and take later tasks.
local function remember_progress(kind, request_id, id, value)
  remember(kind, request_id, id, value, now + control.retention_ms)
end

local function remember_walk(kind, request_id, walk)
  remember_progress(kind, request_id, nil, struct.pack(WALK_HEAD, walk.cut, walk.cut_ms, walk.state,
    #walk.score) .. walk.score .. walk.id)
end

-- Returns whether `a` sorts after `b` in byte order, as in a sorted set. Lua's own comparison uses the server's
-- locale.
local function is_behind(a, b)
  for at = 1, math.min(#a, #b) do
    local one, other = a:byte(at), b:byte(at)
    if one ~= other then return one > other end
  end
  return #a > #b
end

-- Returns the rank of the first entry after (score, id), counted from the end of the sorted set if `reverse` is set.
-- That entry may be gone, so this does a binary search among the entries with the same score; starting at the first
-- would repeat them.
local function rank_after(key, score, id, reverse)
  if score == '' then return 0 end
  local low = run('ZCOUNT', key, reverse and '(' .. score or '-inf', reverse and '+inf' or '(' .. score)
  local high = low + run('ZCOUNT', key, score, score)
  while low < high do
    local middle = math.floor((low + high) / 2)
    local member = run(reverse and 'ZREVRANGE' or 'ZRANGE', key, middle, middle)[1]
    if member ~= id and is_behind(member, id) == not reverse then
      high = middle
    else
      low = middle + 1
    end
  end
  return low
end

-- Returns the rank at which a scan of a sorted set resumes after the entry (score, id). If that entry has moved
-- or is gone, the scan resumes at the first entry with that score, so some entries may be seen twice.
local function rank_behind(key, score, id)
  if score == '' then return 0 end
  local rank = run('ZRANK', key, id)
  local at = rank and get_score(key, id)
  if rank and tonumber(at) == tonumber(score) then return rank + 1 end
  return run('ZCOUNT', key, '-inf', '(' .. score)
end
