-- Task ids in their stored form, as pack_ids in ddq/store/schema/keys.py makes them. A lowercase UUID is packed
-- as the byte 2 followed by its 16 bytes. Any other id is stored as text, with the byte 1 in front if it starts
-- with byte 1 or 2.

-- Unpacks a stored task id into the text that clients use.
local function id_text(id)
  local first = id:byte(1)
  if first == 2 and #id == 17 then
    return string.format('%08x-%04x-%04x-%04x-%04x%08x', struct.unpack('>I4I2I2I2I2I4', id, 2))
  end
  return first == 1 and id:sub(2) or id
end

-- Returns the length of a task id in the text form that clients use.
local function id_bytes(id)
  return #id == 17 and id:byte(1) == 2 and 36 or #id
end

-- Packs a lowercase UUID from text into binary, and returns other ids unchanged. The values of request records and
-- the page tokens that were made in format 1 have their ids as text, even after the shard's migration.
local function packed_id(id)
  if #id ~= 36 or id:find('%u') then return id end
  local a, b, c, d, e = id:match('^(%x+)%-(%x+)%-(%x+)%-(%x+)%-(%x+)$')
  if not a or #a ~= 8 or #b ~= 4 or #c ~= 4 or #d ~= 4 then return id end
  return struct.pack('>BI4I2I2I2I2I4', 2, tonumber(a, 16), tonumber(b, 16), tonumber(c, 16),
    tonumber(d, 16), tonumber(e:sub(1, 4), 16), tonumber(e:sub(5), 16))
end
