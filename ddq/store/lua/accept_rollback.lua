-- accept_rollback: lets a shard serve requests again after it has lost confirmed writes. An operator runs it.
-- It raises the shard's recovery number, which tells every process to stop expecting the writes that were
-- confirmed before.
-- flags: allow-oom
-- argv: recovery          the operator's clock in ms; a time, so that it exceeds any recovery number that the
-- argv:                   store has lost
-- returns: {status, new recovery number}
-- returns:   OK           the loss no longer causes calls to be rejected
local refusal = begin({ any_topic = true, while_deleting = true, any_clock = true, accepts_loss = true })
if refusal then return refusal end

-- Accepting a loss raises control.recovery, normally to the operator's clock in ms. control.lost starts with the
-- lowest value that accepts this loss. The operator's clock may be behind that value, so use the larger one.
local needed = control.lost and tonumber(control.lost:match('^%d+')) or 0
control.recovery = math.max(control.recovery + 1, tonumber(ARGV[ARGS + 1]), needed)
redis.call('HDEL', K.control, 'lost')
redis.call('HSET', K.control, 'recovery', string.format('%.0f', control.recovery))
return finish({ 'OK', control.recovery })
