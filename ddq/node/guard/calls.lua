#!lua flags=no-writes
-- Measures how far a node's data is between two ticks. Writes at FAST have no tick. Only a leader accepts
-- writes, because no other node has the replicas that min-replicas-to-write demands.
--
-- Returns five totals over all databases. Compared in this order, they grow with every script: the changes of the
-- registry, the calls on the shards of its topics, the time of the last call on the registry, those calls, and the
-- shards' settings revisions. Restoring a backup over a deleted topic raises only the last total.
local changes, calls, registry_ms, registry_calls, revisions = 0, 0, 0, 0, 0

-- Counts a damaged value as 0, because NaN or a huge number would hide the growth of the other values.
local function number(text)
  local value = tonumber(text or 0) or 0
  return value >= 0 and value < 1e15 and value or 0
end

local db = 0
while redis.pcall('SELECT', db).ok do
  local topics = redis.pcall('HGETALL', 'ddq:topics')
  for i = 1, #topics, 2 do
    local name, record = topics[i], topics[i + 1]
    if name == '#' then changes = changes + number(record) end
    for shard = 0, tonumber(record:match('"shards": ?(%d%d?%d?%d?%d?)', 25) or 0) - 1 do
      local tag = shard == 0 and name or name .. ':' .. shard
      local control = redis.pcall('HMGET', 'ddq:control:{' .. tag .. '}', 'sequence', 'settings_revision')
      calls, revisions = calls + number(control[1]), revisions + number(control[2])
    end
  end
  local processes, last_ms = redis.pcall('HGETALL', 'ddq:confirmed:{ddq:topics}'), 0
  for i = 1, #processes, 2 do
    local count, at_ms = processes[i + 1]:match('^(%d+) (%d+)$')
    if count and processes[i]:sub(1, 2) == 'p:' then
      registry_calls, last_ms = registry_calls + number(count), math.max(last_ms, number(at_ms))
    end
  end
  registry_ms, db = registry_ms + last_ms, db + 1
end
return { changes, calls, registry_ms, registry_calls, revisions }
