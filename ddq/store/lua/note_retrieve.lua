-- note_retrieve: records that a Retrieve has leased tasks on another node, or looks for any record of a
-- Retrieve. A retry can then be recognized while the shard with its leases does not answer.
-- flags: allow-oom
-- argv: request_id        the request_id of the Retrieve
-- argv: keep_ms           how long to keep the note; '0' to write none
-- returns: {status}
-- returns:   FOUND        this shard has leases or a note for the request
-- returns:   NONE         it has neither
local refusal = begin({ writes_at_end = true })
if refusal then return refusal end

local request_id, keep_ms = ARGV[ARGS + 1], tonumber(ARGV[ARGS + 2])
if keep_ms > 0 then remember('elsewhere', request_id, nil, '', now + keep_ms) end
local is_known = recall('elsewhere', request_id) or recall('retrieve', request_id)
return finish({ is_known and 'FOUND' or 'NONE' })
