-- list: returns one page of the tasks in a state, in the order of that state's index. With a key, returns the
-- tasks that have the key, ordered by id unless `reverse` is set.
-- flags: allow-oom
-- argv: state             the state's number; with a key, 0 for all states
-- argv: full              '1' to include the payloads; 'scores' to return only the scores of the index entries
-- argv: limit             maximum number of index entries to scan
-- argv: max_bytes         maximum size of the page; the first task is returned even if it is larger
-- argv: envelope_bytes    estimated overhead per task in the server's response, counted towards max_bytes
-- argv: score             score of the previous page's last entry; '' for the first page
-- argv: id                id of the previous page's last entry, which need not exist; '' for the first page
-- argv: key               the key option to filter by; '' or omitted for all tasks
-- argv: reverse           '1' to scan the state's index from its end
-- returns: {more, score, id, {{id, payload record, state record, lease expiry_ms, full size of the payload
-- returns:   record} per task}}, then the shard's table of retry policies, then {id, score ...} of the entries
-- returns:   that were scanned and of the next entry, if there is one
-- returns:   more         0 on the last page; 1 if another page follows (score, id); 2 if another page follows
-- returns:                because the script stopped at its read limit
local refusal = begin()
if refusal then return refusal end

local state, full = tonumber(ARGV[ARGS + 1]), ARGV[ARGS + 2] == '1'
local limit, max_bytes = tonumber(ARGV[ARGS + 3]), tonumber(ARGV[ARGS + 4])
local envelope_bytes = tonumber(ARGV[ARGS + 5])
local score, id = ARGV[ARGS + 6], ARGV[ARGS + 7]
local key = ARGV[ARGS + 8] or ''
local reverse = ARGV[ARGS + 9] == '1'
local by_key = key ~= '' and not reverse

-- Read one entry more than the limit, so that the caller knows where the shard continues.
local page = {}
if by_key then
  for at, each in ipairs(ids_of_key(key, id, limit + 1)) do page[2 * at - 1], page[2 * at] = each, '0' end
else
  local from = rank_after(INDEX[state], score, packed_id(id), reverse)
  page = run(reverse and 'ZREVRANGE' or 'ZRANGE', INDEX[state], from, from + limit, 'WITHSCORES')
end
if ARGV[ARGS + 2] == 'scores' then
  local scores = {}
  for at = 2, #page, 2 do scores[at / 2] = page[at] end
  return finish(scores)
end
-- The extra entry is not part of this page.
local next_id, next_score = page[2 * limit + 1], page[2 * limit + 2]
page[2 * limit + 2], page[2 * limit + 1] = nil, nil
local results, entries, bytes = {}, {}, 0
local more = 0
for at = 1, #page, 2 do
  entries[at], entries[at + 1] = page[at], page[at + 1]
  if not read_ahead(page, at, 2) then
    more = 2
    break
  end
  local t = load(page[at])
  local record = t and t.record or ''
  if record ~= '' and not full then
    record = record:sub(1, head_bytes(record) + headers_bytes(record))
  end
  -- Check the task's real state: succeeded, cancelled and purged tasks share one index, and any index may have
  -- been edited by hand.
  local wanted = t and (state == 0 or t.state == state) and not t.cut_from
    and (key == '' or option(t.options, KEY) == key)
  local state_record = wanted and pack_state(t) or ''
  bytes = bytes + #record + id_bytes(page[at]) + #state_record + envelope_bytes
  if bytes > max_bytes and #results > 0 then
    more = 1
    break
  end
  id, score = page[at], page[at + 1]
  if wanted then
    local expiry_ms = t.state == LEASED and as_ms(by_key and get_score(K.leases, id) or score) or 0
    results[#results + 1] = { id, record, state_record, expiry_ms, #t.record }
  end
end
if more == 0 and next_id then
  more, entries[#page + 1], entries[#page + 2] = 1, next_id, next_score
end
return finish({ more, score, id, results }, control.policies, entries)
