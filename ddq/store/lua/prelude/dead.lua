-- The loop that redrive.lua and purge_dead.lua share. A request may take several calls. The first call stores
-- the shard's sequence number, so that later calls and retries skip the tasks that have died since.

-- Calls act(task) for one batch of dead tasks. The script's arguments are the request_id, the batch size and
-- optional task ids; without ids, all dead tasks are processed. The request's progress is stored under `kind`,
-- and each id that was processed under `done_kind`.
-- Returns the rejection to reply with; or nil, {tasks processed, done}, and {status} per id.
local function each_dead(kind, done_kind, act)
  local request_id, limit = ARGV[ARGS + 1], tonumber(ARGV[ARGS + 2])
  local walk, problem = recall_walk(kind, request_id, DEAD)
  if not walk then return problem end

  local acted, done, results = 0, 1, {}
  if #ARGV > ARGS + 2 then
    results = each_item(ARGS + 3, 1, function(id)
      local t = load(id)
      if not t then
        return unreadable(t)
      elseif recall(done_kind, request_id, id) then
        return 'OK'
      elseif t.state ~= DEAD or t.revision > walk.cut then
        -- A task that died after the request began is reported as not dead, so that a retry gives the same
        -- result.
        return 'NOT_DEAD'
      end
      act(t)
      acted = acted + 1
      remember(done_kind, request_id, id, '1')
      return 'OK'
    end)
  else
    -- Dead tasks are sorted by time of death, and the shard's time never goes backwards, so the scan can stop
    -- at the first task that died after the request began. Within the same millisecond the revision decides.
    local from, size = rank_behind(K.dead, walk.score, walk.id), math.max(limit, 1)
    local page = run('ZRANGE', K.dead, from, from + size - 1, 'WITHSCORES')
    if #page == 2 * size then done = 0 end
    for at = 1, #page, 2 do
      if as_ms(page[at + 1]) > walk.cut_ms then
        done = 1
        break
      end
      if limit == 0 then break end
      if not read_ahead(page, at, 2) then
        done = 0
        break
      end
      local t = examine(page[at], DEAD)
      if t and t.revision > walk.cut then
        walk.id, walk.score = page[at], page[at + 1]
      elseif t then
        act(t)
        acted = acted + 1
      end
    end
  end
  remember_walk(kind, request_id, walk)
  return nil, { acted, done }, results
end

