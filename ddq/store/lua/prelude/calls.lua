-- The only code that looks into payloads. A "call" is a payload that is a JSON object with the string
-- "function", as ddq/app/arguments/payload.py writes it.

-- Returns the position of the payload in a valid payload record.
local function payload_at(record)
  return head_bytes(record) + headers_bytes(record) + 1
end

-- Returns whether a name is one of `expected`, which pack_functions in ddq/store/schema/records.py has packed.
-- Only the first 200 bytes count, so that the shortened name in a rejection can be sent back as expected.
local function is_expected(name, expected)
  local at, each = 1, nil
  name = name:sub(1, 200)
  while at <= #expected do
    each, at = unpack_bytes('Bc0', expected, at)
    if each == name then return true end
  end
  return false
end

-- Returns the status WRONG_FUNCTION if a payload record holds a call of a function that is not expected. The
-- usual call begins with an expected name, and is not decoded.
local function unexpected_call(record, expected)
  local at = payload_at(record)
  local name = record:match('^{"function":"([^"\\]*)",', at)
  if name and is_expected(name, expected) then return nil end
  local is_json, call = pcall(cjson.decode, record:sub(at))
  name = is_json and type(call) == 'table' and call['function']
  return type(name) == 'string' and not is_expected(name, expected) and 'WRONG_FUNCTION ' .. name:sub(1, 240) or nil
end

-- Returns the status WRONG_FUNCTION if a held task or its successor is a call of a function that is not expected.
-- With `expected` '', every function is.
local function wrong_function(t, expected)
  if expected == '' or not t or not HELD[t.state] then return nil end
  local successor = t.verdict == FOLLOWED and load_successor(t.id)
  return unexpected_call(t.record, expected) or successor and unexpected_call(successor.record, expected) or nil
end

-- Returns whether a payload record holds an occurrence of a schedule, as ddq/app/recurring.py writes it.
local function is_occurrence(record)
  return record:find(',"arguments":{},"occurrence":"[^"]+"}$', -64)
    and record:find('^{"function":"', payload_at(record))
end

-- Returns the function and rule of a series, as ddq/app/series.py writes it, whose payload begins at `at`.
-- Returns nil for any other payload, also for the dead letter of a failed run, which has the key "failed".
local function series_rule(text, at)
  local name_end = text:find('^{"function":"', at) and text:find('","', at, true)
  local rule = name_end and text:find('^@series","series":{', name_end - 7) and text:match('^.-},"arguments":', at)
  if rule and text:find('"failed":', at, true) then
    local is_read, call = pcall(cjson.decode, text:sub(at))
    if is_read and call.failed ~= nil then return nil end
  end
  return rule
end

