-- As much of Wireshark as the dissector needs: what it adds to the tree is printed, a line for each
-- field: position and bytes.
local function field() return { field = true } end
ProtoField = setmetatable({}, { __index = function() return field end })
ProtoExpert = { new = field }
base, frametype, expert = { NONE = 0 }, {}, { group = {}, severity = {} }
NSTime = { new = function() return 0 end }
Field = { new = function() return function() return { value = 0 } end end }
DissectorTable = { get = function() return { add = function() end } end }

local protocol
function Proto() protocol = {} return protocol end

local item = {}
item.__index = item
function item:add(what, range)
  if type(what) == "table" and what.field and type(range) == "table" then
    local hex = range.bytes:gsub(".", function(c) return string.format("%02x", c:byte()) end)
    io.write(string.format("%d %s\n", range.at, hex))
  end
  return setmetatable({}, item)
end
function item:append_text() return self end
function item:set_len() end
function item:set_generated() return self end
function item:add_proto_expert_info(what, text)
  if text ~= "OK" and not text:match("^[A-Z_]+$") then io.write("malformed " .. text .. "\n") end
end

local range = {}
range.__index = range
local function number(b)
  local v = 0
  for i = 1, #b do v = v * 256 + b:byte(i) end
  return v
end
function range:uint() return number(self.bytes) end
function range:uint64() return string.format("%u", 0):gsub("0", "") .. string.format("%.0f", number(self.bytes)) end
function range:string() return self.bytes end
local tvb = {}
tvb.__index = tvb
function tvb:len() return #self.bytes end
function tvb:raw(at, n) return self(at, n).bytes end
function tvb:__call(at, n)
  at = at or 0
  n = n or #self.bytes - at
  assert(at + n <= #self.bytes, "read behind the end")
  return setmetatable({ at = at, bytes = self.bytes:sub(at + 1, at + n) }, range)
end

ByteArray = {}
function ByteArray.new(bytes)
  return { tvb = function() return setmetatable({ bytes = bytes }, tvb) end }
end

function dissect_tcp_pdus(t, root, head, length, one)
  assert(length(t, {}, 0) == t:len(), "length")
  one(t, { cols = { info = { append = function() end } }, number = 1, abs_ts = 0, visited = false }, root)
end

function run_frames()
  for line in io.lines() do
    local bytes = line:gsub("..", function(h) return string.char(tonumber(h, 16)) end)
    local cols = { info = setmetatable({}, { __index = { append = function() end } }) }
    protocol.dissector(setmetatable({ bytes = bytes }, tvb), { cols = cols }, setmetatable({}, item))
    io.write("--\n")
  end
end
