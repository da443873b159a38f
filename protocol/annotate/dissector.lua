
-- What follows is the same in every release; the tables above are what it works with.

local abbr = "millrace."
local fields, list = {}, {}
for _, row in ipairs(field_rows) do
  local make = row[2] == "string" and ProtoField.string or row[2] == "bytes" and ProtoField.bytes or ProtoField[row[2]]
  fields[row[1]] = make(abbr .. row[1], row[3])
  list[#list + 1] = fields[row[1]]
end
local request_in = ProtoField.framenum(abbr .. "request_in", "request in", base.NONE, frametype.REQUEST)
local response_in = ProtoField.framenum(abbr .. "response_in", "response in", base.NONE, frametype.RESPONSE)
local took = ProtoField.relative_time(abbr .. "time", "time since the request")
list[#list + 1], list[#list + 2], list[#list + 3] = request_in, response_in, took

local millrace = Proto("millrace", "Millrace")
millrace.fields = list
local malformed = ProtoExpert.new(abbr .. "malformed.expert", "does not follow the format", expert.group.MALFORMED, expert.severity.ERROR)
local refused = ProtoExpert.new(abbr .. "refused.expert", "refused", expert.group.RESPONSE_CODE, expert.severity.NOTE)
millrace.experts = { malformed, refused }

local tcp_stream = Field.new("tcp.stream")
local asked, answered, known = {}, {}, {} -- by stream and correlation, packet, opcode

local HEADER, PRELUDE, TAIL, LARGEST = 29, 4, 28, 52559872
local LZ4, LZ4_SPARSE = 0x15, 0x16 -- the first byte of a prelude: codec 1 and the layout
local LARGEST_RECORDS = 6 * 1024 * 1024 -- decompressed bytes of a compacted frame
local MANY = 4096 -- items of one message that are shown
local MANY_HEADERS = 8 * MANY -- headers of one frame that are shown; a small LZ4 frame can hold millions

-- A cursor walks a stretch of a tvb: at is the next byte, stop the first one behind it.
local function cursor(tvb, at, stop, tree)
  return { tvb = tvb, at = at, stop = stop, tree = tree, items = 0, headers = 0 }
end

local function take(c, name, n)
  if c.bad then return nil end
  if n > c.stop - c.at then
    c.tree:add_proto_expert_info(malformed, name .. " wants " .. tostring(n) .. " bytes, " .. tostring(c.stop - c.at) .. " left")
    c.bad = true
    return nil
  end
  local at = c.at
  c.at = at + n
  return at
end

local function value_text(set, v)
  local s = sets[set]
  if set == "time" then
    local ns = tostring(v)
    if #ns > 9 and #ns < 20 then return os.date("!%Y-%m-%dT%H:%M:%S", tonumber(ns:sub(1, -10))) .. "." .. ns:sub(-9) .. "Z" end
    return nil
  end
  if not s then return nil end
  v = tonumber(tostring(v))
  if not s.bits then return s[v] end
  local names, left = {}, v
  for bit = 0, 31 do
    if left % 2 == 1 then names[#names + 1] = s[2 ^ bit] or "unknown" end
    left = math.floor(left / 2)
  end
  return table.concat(names, " + ")
end

-- number shows a big-endian number and returns it.
local function number(c, full, size, set)
  local at = take(c, full, size)
  if not at then return nil end
  local range = c.tvb(at, size)
  local v = size == 8 and range:uint64() or range:uint()
  local item = c.tree:add(fields[full], range)
  local text = value_text(set, v)
  if text and text ~= "" then item:append_text(" (" .. text .. ")") end
  return size == 8 and tonumber(tostring(v)) or v
end

local function bytes(c, full, n)
  local at = take(c, full, n)
  if at and n > 0 then c.tree:add(fields[full], c.tvb(at, n)) end
  return at
end

local message -- by name, below

local function shape(c, rows, prefix)
  for _, row in ipairs(rows) do
    local name, kind, set, items = row[1], row[2], row[3], row[4]
    local full = prefix .. name:lower()
    if kind == "u8" then number(c, full, 1, set)
    elseif kind == "u16" then number(c, full, 2, set)
    elseif kind == "u32" then number(c, full, 4, set)
    elseif kind == "u64" then number(c, full, 8, set)
    elseif kind == "str" then
      local n = number(c, full .. ".size", 2, "")
      if n then bytes(c, full, n) end
    elseif kind == "list" then
      local n = number(c, full .. ".count", 4, "") or 0
      local tree = c.tree
      for i = 1, n do
        c.items = c.items + 1
        if c.bad or c.items > MANY then break end
        local start = c.at
        c.tree = tree:add(millrace, c.tvb(start, 0), name .. "[" .. (i - 1) .. "]")
        shape(c, items, full .. ".")
        c.tree:set_len(c.at - start)
      end
      c.tree = tree
    else
      local tree, start = c.tree, c.at
      c.tree = tree:add(millrace, c.tvb(start, 0), name)
      message(c, kind)
      c.tree:set_len(c.at - start)
      c.tree = tree
    end
    if c.bad then return end
  end
end

message = function(c, name)
  local m = messages[name:lower()]
  shape(c, m, name:lower() .. ".")
end

local function rest(c, name)
  if not c.bad and c.at < c.stop and c.items <= MANY then
    c.tree:add_proto_expert_info(malformed, tostring(c.stop - c.at) .. " bytes after the last field of " .. name)
  end
end

local function record(c, sparse)
  if sparse then number(c, "record.reloffset", 4, "") end
  local n = {}
  for i, row in ipairs(record_fields) do n[i] = number(c, "record." .. row[1]:lower(), row[2], row[4]) end
  if c.bad then return end
  if n[1] ~= 65535 then bytes(c, "record.key", n[1]) end
  local stop = c.at + n[2]
  if stop > c.stop then take(c, "record.headers", n[2]) return end
  while c.at < stop and not c.bad do
    c.headers = c.headers + 1
    if c.headers > MANY_HEADERS then
      c.at = stop
      break
    end
    local k, v = number(c, "record.header.namelen", 1, ""), number(c, "record.header.valuelen", 2, "")
    if k and v then bytes(c, "record.header.name", k) bytes(c, "record.header.value", v) end
  end
  if n[3] ~= 4294967295 then bytes(c, "record.value", n[3]) end
end

-- records shows the records up to the end of the cursor. Sparse ones are not counted by the frame's header.
local function records(c, count, sparse)
  local i, tree = 0, c.tree
  while c.at < c.stop and not c.bad and i < MANY and (sparse or i < count) do
    local start = c.at
    c.tree = tree:add(millrace, c.tvb(start, 0), "records[" .. i .. "]")
    record(c, sparse)
    c.tree:set_len(c.at - start)
    i = i + 1
  end
  c.tree = tree
end

-- lz4_length completes the length that a nibble begins, and returns it with the position after it.
local function lz4_length(block, at, nibble)
  local n, continued = nibble, nibble == 15
  while continued do
    local more = block:byte(at) or 0 -- the caller notices a position beyond the block
    n = n + more
    at = at + 1
    continued = more == 255
  end
  return n, at
end

-- lz4_decode returns the string that an LZ4 block holds, which must have exactly size bytes, or nil and the reason.
-- Wireshark has no such function for Lua.
local function lz4_decode(block, size)
  if size > LARGEST_RECORDS then return nil, "declares too many bytes" end
  local out, written, at = {}, 0, 1
  while at <= #block do
    local token = block:byte(at)
    local n
    n, at = lz4_length(block, at + 1, math.floor(token / 16))
    if written + n > size then return nil, "has literals beyond its declared size" end
    for i = 1, n do
      out[written + i] = block:sub(at + i - 1, at + i - 1)
    end
    written = written + n
    at = at + n
    if at >= #block then break end -- the last sequence has no match
    local distance = block:byte(at) + 256 * block:byte(at + 1)
    n, at = lz4_length(block, at + 2, token % 16)
    n = n + 4
    if distance == 0 or distance > written then return nil, "has a match with an invalid distance" end
    if written + n > size then return nil, "has a match beyond its declared size" end
    for i = written + 1, written + n do
      out[i] = out[i - distance]
    end
    written = written + n
  end
  if written < size or at ~= #block + 1 then return nil, "is incomplete" end
  return table.concat(out)
end

-- lz4_records shows the records of an LZ4 body, which is their size and one block. The body lies from at to c.stop.
local function lz4_records(c, at, count, sparse)
  local block_size = c.stop - at - 4
  local plain, reason = nil, "is missing"
  if block_size > 0 then
    plain, reason = lz4_decode(c.tvb:raw(at + 4, block_size), c.tvb(at, 4):uint())
  end
  if not plain then
    c.tree:add_proto_expert_info(malformed, "the LZ4 block " .. reason)
    return
  end
  local tvb = ByteArray.new(plain, true):tvb("Decompressed records")
  records(cursor(tvb, 0, #plain, c.tree), count, sparse)
end

local function data(c, tvb, at, key, payload)
  bytes(c, "key", key)
  if payload < PRELUDE + TAIL then
    c.tree:add_proto_expert_info(malformed, "no room for prelude and tail")
    return "DATA"
  end
  local tail, flags, layout, opcode = c.stop - TAIL, 0, 0, 0
  c.stop = tail
  for _, row in ipairs(prelude_fields) do
    local name, size, flag, set = row[1], row[2], row[3], row[4]
    if flag == 0 or math.floor(flags / flag) % 2 == 1 then
      local v = number(c, "prelude." .. name:lower(), size, set)
      if name == "flags" then flags = v or 0 elseif name == "layout" then layout = v or 0 elseif name == "opcode" then opcode = v or 0 end
    end
  end
  local control, count = controls[opcode], tvb(at + 25, 4):uint()
  local text = "DATA offset=" .. tostring(tvb(at + 9, 8):uint64()) .. " records=" .. count
  if opcode ~= 0 then
    text = "DATA " .. (control and control[1] or "CONTROL " .. opcode)
    if control and control[2] ~= "" then
      message(c, control[2])
      rest(c, control[2])
    else
      bytes(c, "body", c.stop - c.at)
    end
  elseif layout >= 16 then
    local body = bytes(c, "compressed", c.stop - c.at)
    if body and (layout == LZ4 or layout == LZ4_SPARSE) then lz4_records(c, body, count, layout == LZ4_SPARSE) end
  elseif layout == 0 or layout == 2 then
    records(c, count, layout == 2)
  else
    bytes(c, "body", c.stop - c.at)
  end
  c.at, c.stop, c.bad = tail, tail + TAIL, false
  for _, row in ipairs(tail_fields) do number(c, "tail." .. row[1]:lower(), row[2], row[4]) end
  return text
end

-- pair links a response to its request.
local function pair(tree, pinfo, class, correlation)
  local stream = tcp_stream()
  if not stream then return end
  local key = tostring(stream.value) .. ":" .. correlation
  if class == "REQUEST" then
    if not pinfo.visited then asked[key] = { pinfo.number, pinfo.abs_ts } known[pinfo.number .. key] = key end
    if answered[key] then tree:add(response_in, answered[key]):set_generated() end
  elseif asked[key] then
    if not pinfo.visited and not answered[key] then answered[key] = pinfo.number end
    tree:add(request_in, asked[key][1]):set_generated()
    local d = pinfo.abs_ts - asked[key][2]
    tree:add(took, NSTime.new(math.floor(d), math.floor((d % 1) * 1e9))):set_generated()
  end
end

-- payload shows what lies behind the header of a frame that is not DATA, and returns a text.
local function payload(c, tvb, at, class, n)
  local spec, text = classes[class], classes[class][1]
  local status, opcode = 0, nil
  if text == "REQUEST" or text == "RESPONSE" then opcode = tvb(at + 1, 2):uint() end
  if text == "RESPONSE" then status = tvb(at + 3, 2):uint()
  elseif text == "ACK" then status = tvb(at + 2, 2):uint()
  elseif text == "GOAWAY" then status = tvb(at + 1, 2):uint() end
  local op, name = opcode and opcodes[opcode], ""
  if opcode then text = text .. " " .. (op and op[1] or string.format("0x%02x", opcode)) end
  if text ~= "REQUEST" and status ~= 0 or spec[1] == "GOAWAY" then
    name = "Error"
    text = text .. " " .. (sets.code[status] or status)
    if status ~= 0 then c.tree:add_proto_expert_info(refused, sets.code[status] or tostring(status)) end
  elseif op then
    name = spec[1] == "REQUEST" and op[2] or op[3]
  end
  if n == 0 then return text end
  if name ~= "" then
    message(c, name)
    rest(c, name)
  elseif spec[1] == "DELIVER" and math.floor(tvb(at + 5, 2):uint() / 16) % 2 == 1 then
    message(c, "PoolStatus")
    rest(c, "PoolStatus")
  elseif spec[1] == "DELIVER" and math.floor(tvb(at + 5, 2):uint() / 4) % 2 == 1 then
    while c.at < c.stop and not c.bad do message(c, "Grant") end
  else
    bytes(c, "payload", n)
  end
  return text
end

local function dissect_one(tvb, pinfo, root)
  pinfo.cols.protocol = "MILLRACE"
  local class = tvb(0, 1):uint()
  local spec = classes[class]
  if not spec then
    local t = root:add(millrace, tvb(), "Millrace, unknown class " .. string.format("0x%02x", class))
    if class < 128 then t:add_proto_expert_info(malformed, "no class of a frame") end
    return tvb:len()
  end
  local tree = root:add(millrace, tvb(), "Millrace " .. spec[1])
  local c = cursor(tvb, 0, tvb:len(), tree)
  for _, row in ipairs(spec[2]) do
    local full = spec[1]:lower() .. "." .. row[1]:lower()
    if row[3] > 8 then bytes(c, full, row[3]) else number(c, full, row[3], row[4]) end
  end
  local key, size = tvb(17, 4):uint(), tvb(21, 4):uint()
  local text
  if spec[1] == "DATA" then
    text = data(c, tvb, 0, key, size)
  else
    bytes(c, "key", key)
    text = payload(c, tvb, 0, class, size)
    if key > 0 and spec[1] == "REQUEST" then text = text .. " " .. tvb(HEADER, key):string() end
    if spec[1] == "REQUEST" or spec[1] == "RESPONSE" then pair(tree, pinfo, spec[1], tostring(tvb(9, 8):uint64())) end
  end
  tree:append_text(": " .. text)
  pinfo.cols.info:append(" " .. text)
  return tvb:len()
end

-- length is the size of the frame at an offset, so that packets are put together. Bytes that are no
-- frame are shown as one, up to the end of what is there.
local function length(tvb, pinfo, at)
  local class = tvb(at, 1):uint()
  local n = HEADER + tvb(at + 17, 4):uint() + tvb(at + 21, 4):uint()
  if not classes[class] and class < 128 or n > LARGEST then return tvb:len() - at end
  return n
end

function millrace.dissector(tvb, pinfo, root)
  local class = tvb(0, 1):uint()
  if not classes[class] and class < 128 then return 0 end
  pinfo.cols.info = ""
  dissect_tcp_pdus(tvb, root, HEADER, length, dissect_one)
  return tvb:len()
end

DissectorTable.get("tcp.port"):add(port, millrace)
