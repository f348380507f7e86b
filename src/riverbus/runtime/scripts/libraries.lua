-- The libraries `bit`, `struct` and `cmsgpack` of Redis' scripts. sandbox.lua gives each script copies of them.
--
-- `to_bytes(form, number)` and `of_bytes(form, text)` are Python's. A form is "u" or "i" (without and with a sign) and a number
-- of bytes, or "f4" or "f8"; the lowest byte is first. `bitwise(name, left, right)` works on 32 bits.

local to_bytes, of_bytes, bitwise = ...
local error, ipairs, next, pairs, select, tonumber, tostring, type, unpack = error, ipairs, next, pairs, select, tonumber, tostring, type, unpack
local byte, char, find, format, match, rep, reverse, sub = string.byte, string.char, string.find, string.format, string.match, string.rep, string.reverse, string.sub
local concat, abs, floor = table.concat, math.abs, math.floor

local function fail(text) error(text, 0) end

local function wrong(index, name, wanted, value)
  local given = value == nil and "no value" or type(value)
  fail("bad argument #" .. index .. " to '" .. name .. "' (" .. wanted .. " expected, got " .. given .. ")")
end

-- --- bit -------------------------------------------------------------------------------------------------------------

local bit = {}

for name, default in pairs({ band = -1, bor = 0, bxor = 0, lshift = 0, rshift = 0, arshift = 0, rol = 0, ror = 0 }) do
  bit[name] = function(...)
    local value = nil
    for index = 1, select("#", ...) do
      local number = tonumber((select(index, ...)))
      if not number then wrong(index, name, "number", (select(index, ...))) end
      value = bitwise(name, value or number, value and number or default)
    end
    return value or wrong(1, name, "number", nil)
  end
end

function bit.tobit(value) return bit.bor(value) end
function bit.bnot(value) return bit.bxor(value, -1) end
function bit.bswap(value) return of_bytes("i4", reverse(to_bytes("u4", bit.bor(value)))) end

function bit.tohex(value, digits)
  local count = digits and bit.bor(digits) or 8
  local text = format(count < 0 and "%08X" or "%08x", of_bytes("u4", to_bytes("u4", bit.bor(value))))
  return sub(text, 9 - (abs(count) > 8 and 8 or abs(count)))
end

-- --- struct ----------------------------------------------------------------------------------------------------------

local struct = {}
local FORMS = { b = "i1", B = "u1", h = "i2", H = "u2", l = "i8", L = "u8", T = "u8", f = "f4", d = "f8" }

-- Calls `take` with each option that stands for data: its letter, its size, the form of a number, whether the highest byte is
-- first, and where it begins. `take` returns how many bytes there are. Returns the position behind them.
local function each_option(text, position, take)
  local at, is_big, alignment = 1, false, 1
  while at <= #text do
    local option = sub(text, at, at)
    local digits = find("iIc!", option, 1, true) and match(text, "^%d*", at + 1) or ""
    local number = tonumber(digits)
    at = at + 1 + #digits
    if option == ">" or option == "<" then
      is_big = option == ">"
    elseif option == "!" then
      alignment = number or 8
      if math.frexp(alignment) ~= 0.5 then fail("alignment is not a power of 2") end
    elseif option ~= " " then
      local form = FORMS[option]
      if option == "i" or option == "I" then
        if (number or 4) > 32 then fail("integral size " .. number .. " is larger than limit of 32") end
        form = (option == "i" and "i" or "u") .. (number or 4)
      elseif not form and not find("xsc", option, 1, true) then
        fail("invalid format option '" .. option .. "'")
      end
      local size = form and tonumber(sub(form, 2)) or number or 1
      if form then position = position + -position % (size < alignment and size or alignment) end
      position = position + take(option, size, form, is_big, position)
    end
  end
  return position
end

function struct.size(text)
  return each_option(text, 0, function(option, size)
    if option == "s" or size == 0 then
      fail("variable-" .. (option == "s" and "size" or "length") .. " format in struct.size")
    end
    return size
  end)
end

function struct.pack(text, ...)
  local values, parts, index, length = { ... }, {}, 0, 0
  each_option(text, 0, function(option, size, form, is_big, position)
    local value, data = nil, "\0"
    if option ~= "x" then
      index = index + 1
      value = values[index]
    end
    if form then
      if not tonumber(value) then wrong(index + 1, "pack", "number", value) end
      data = to_bytes(form, tonumber(value))
      if is_big then data = reverse(data) end
    elseif option ~= "x" then
      if type(value) ~= "string" and type(value) ~= "number" then wrong(index + 1, "pack", "string", value) end
      value = tostring(value)
      if option == "c" and #value < size then fail("bad argument #" .. index + 1 .. " to 'pack' (string too short)") end
      data = option == "s" and value .. "\0" or size == 0 and value or sub(value, 1, size)
    end
    parts[#parts + 1] = rep("\0", position - length) .. data
    length = position + #data
    return #data
  end)
  return concat(parts)
end

function struct.unpack(text, data, start)
  local found, count = {}, 0
  if start and start < 1 then fail("bad argument #3 to 'unpack' (offset must be 1 or greater)") end
  local stop = each_option(text, (start or 1) - 1, function(option, size, form, is_big, at)
    if option == "c" and size == 0 then
      if type(found[count]) ~= "number" then fail("format 'c0' needs a previous size") end
      size, count = found[count], count - 1
    end
    local zero = option == "s" and find(data, "\0", at + 1, true)
    if zero == nil then fail("unfinished string in data") end
    size = zero and zero - at or size
    if not (size >= 0 and at + size <= #data) then fail("bad argument #2 to 'unpack' (data string too short)") end
    if option ~= "x" then
      local part = sub(data, at + 1, at + size - (zero and 1 or 0))
      count = count + 1
      found[count] = form and of_bytes(form, is_big and reverse(part) or part) or part
    end
    return size
  end)
  found[count + 1] = stop + 1
  return unpack(found, 1, count + 1)
end

-- --- cmsgpack --------------------------------------------------------------------------------------------------------

local cmsgpack = {}
local DEPTH_MAX = 16 -- deeper tables are nil, as in Redis
-- Marks and the bytes behind them. A length below `short[2]` stands in the mark itself, which is then `short[1]` and more.
local TEXTS = { short = { 0xA0, 32 }, { 0xD9, 1 }, { 0xDA, 2 }, { 0xDB, 4 } }
local ARRAYS = { short = { 0x90, 16 }, { 0xDC, 2 }, { 0xDD, 4 } }
local MAPS = { short = { 0x80, 16 }, { 0xDE, 2 }, { 0xDF, 4 } }
local NUMBERS = { [0xCA] = "f4", [0xCB] = "f8", [0xCC] = "u1", [0xCD] = "u2", [0xCE] = "u4", [0xCF] = "u8", [0xD0] = "i1", [0xD1] = "i2", [0xD2] = "i4", [0xD3] = "i8" }

local function head(length, marks)
  if length < marks.short[2] then return char(marks.short[1] + length) end
  for _, mark in ipairs(marks) do
    if length < 256 ^ mark[2] then return char(mark[1]) .. reverse(to_bytes("u" .. mark[2], length)) end
  end
end

local function pack_number(value)
  if value >= -32 and value < 128 and value == floor(value) then return char(value % 256) end
  local is_whole = value == floor(value) and value >= -2 ^ 63 and value < 2 ^ 63
  for mark = is_whole and (value < 0 and 0xD0 or 0xCC) or 0xCA, 0xD3 do
    local data = to_bytes(NUMBERS[mark], value)
    if of_bytes(NUMBERS[mark], data) == value or value ~= value then return char(mark) .. reverse(data) end
  end
end

local function pack(value, parts, depth)
  local kind = type(value)
  if kind == "string" then
    parts[#parts + 1] = head(#value, TEXTS) .. value
  elseif kind == "number" then
    parts[#parts + 1] = pack_number(value)
  elseif kind == "boolean" then
    parts[#parts + 1] = value and "\195" or "\194"
  elseif kind ~= "table" or depth == DEPTH_MAX then
    parts[#parts + 1] = "\192"
  else
    local count, last = 0, 0
    for key in next, value do
      count = count + 1
      local is_place = type(key) == "number" and key > 0 and key == floor(key)
      last = is_place and (key > last and key or last) or math.huge
    end
    parts[#parts + 1] = head(count, last == count and ARRAYS or MAPS)
    if last == count then
      for index = 1, count do pack(value[index], parts, depth + 1) end
    else
      for key, item in next, value do
        pack(key, parts, depth + 1)
        pack(item, parts, depth + 1)
      end
    end
  end
end

function cmsgpack.pack(...)
  if select("#", ...) == 0 then fail("bad argument #0 to 'pack' (MessagePack pack needs input.)") end
  local parts = {}
  for index = 1, select("#", ...) do pack((select(index, ...)), parts, 0) end
  return concat(parts)
end

local read

local function take(data, at, size)
  if at + size - 1 > #data then fail("Missing bytes in input.") end
  return sub(data, at, at + size - 1), at + size
end

local function read_array(data, at, count)
  local items = {}
  for index = 1, count do items[index], at = read(data, at) end
  return items, at
end

local function read_map(data, at, count)
  local items, key, item = {}, nil, nil
  for _ = 1, count do
    key, at = read(data, at)
    item, at = read(data, at)
    if key ~= nil and key == key then items[key] = item end
  end
  return items, at
end

local READERS = { [TEXTS] = take, [ARRAYS] = read_array, [MAPS] = read_map }

function read(data, at)
  local mark, text
  mark, at = take(data, at, 1)
  mark = byte(mark)
  if mark < 0x80 or mark >= 0xE0 then return mark < 0x80 and mark or mark - 256, at end
  if mark >= 0xA0 and mark < 0xC0 then return take(data, at, mark - 0xA0) end -- the most common: a short text
  if mark == 0xC0 then return nil, at end
  if mark == 0xC2 or mark == 0xC3 then return mark == 0xC3, at end
  if NUMBERS[mark] then
    text, at = take(data, at, tonumber(sub(NUMBERS[mark], 2)))
    return of_bytes(NUMBERS[mark], reverse(text)), at
  end
  for marks, reader in pairs(READERS) do
    local length = mark - marks.short[1]
    if length >= 0 and length < marks.short[2] then return reader(data, at, length) end
    for _, each in ipairs(marks) do
      if each[1] == mark then
        text, at = take(data, at, each[2])
        return reader(data, at, of_bytes("u" .. each[2], reverse(text)))
      end
    end
  end
  fail("Bad data format in input.")
end

function cmsgpack.unpack_limit(data, limit, offset)
  if type(data) ~= "string" then wrong(1, "unpack", "string", data) end
  offset = offset or 0
  if offset < 0 or offset > #data then fail("Start offset " .. offset .. " greater than input length " .. #data .. ".") end
  local found, count, at = {}, 0, offset + 1
  while at <= #data and (not limit or count < limit) do
    count = count + 1
    found[count], at = read(data, at)
  end
  return at > #data and -1 or at - 1, unpack(found, 1, count)
end

function cmsgpack.unpack(data) return select(2, cmsgpack.unpack_limit(data)) end
function cmsgpack.unpack_one(data, offset) return cmsgpack.unpack_limit(data, 1, offset) end

return bit, struct, cmsgpack
