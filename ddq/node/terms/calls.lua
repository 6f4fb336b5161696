#!lua flags=no-writes
-- Measures how far a node's data is between two ticks. Writes at FAST have no tick, and neither have the writes of a
-- server that uses the timing rule, such as a server of 0.6.0. Only a leader accepts writes, because no other node
-- has the replicas that min-replicas-to-write demands.
--
-- Returns four totals over all databases. Compared in this order, they grow with every script: the changes of the
-- registry, the calls on the shards of its topics, the time of the last call on the registry, and those calls.
local changes, calls, registry_ms, registry_calls = 0, 0, 0, 0
local db = 0
while redis.pcall('SELECT', db).ok do
  local topics = redis.pcall('HGETALL', 'ddq:topics')
  for i = 1, #topics, 2 do
    local name, record = topics[i], topics[i + 1]
    if name == '#' then changes = changes + (tonumber(record) or 0) end
    for shard = 0, tonumber(record:match('"shards": ?(%d%d?%d?%d?%d?)', 25) or 0) - 1 do
      local tag = shard == 0 and name or name .. ':' .. shard
      calls = calls + (tonumber(redis.pcall('HGET', 'ddq:control:{' .. tag .. '}', 'sequence')) or 0)
    end
  end
  local processes, last_ms = redis.pcall('HGETALL', 'ddq:confirmed:{ddq:topics}'), 0
  for i = 1, #processes, 2 do
    local count, at_ms = processes[i + 1]:match('^(%d+) (%d+)$')
    if count and processes[i]:sub(1, 2) == 'p:' then
      registry_calls, last_ms = registry_calls + tonumber(count), math.max(last_ms, tonumber(at_ms))
    end
  end
  registry_ms, db = registry_ms + last_ms, db + 1
end
return { changes, calls, registry_ms, registry_calls }
