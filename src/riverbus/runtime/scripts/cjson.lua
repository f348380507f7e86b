-- The library `cjson` of Redis' scripts. This returns `cjson.new`: each script gets an instance with its own settings.

local error, next, select, tonumber, tostring, type, unpack = error, next, select, tonumber, tostring, type, unpack
local byte, char, find, format, gsub, lower, match, sub = string.byte, string.char, string.find, string.format, string.gsub, string.lower, string.match, string.sub
local concat, floor, huge = table.concat, math.floor, math.huge

local null = newproxy()
local settings -- of the instance that is at work
local escapes = { ['"'] = '\\"', ["\\"] = "\\\\", ["/"] = "\\/", ["\b"] = "\\b", ["\f"] = "\\f", ["\n"] = "\\n", ["\r"] = "\\r", ["\t"] = "\\t" }
local characters = { ['"'] = '"', ["\\"] = "\\", ["/"] = "/", b = "\b", f = "\f", n = "\n", r = "\r", t = "\t" }

-- --- encode ----------------------------------------------------------------------------------------------------------

local function escaped(character)
  return escapes[character] or format("\\u%04x", byte(character))
end

-- The length of an array; nil for an object, as which an empty table counts.
local function length_of(items)
  local count, last = 0, 0
  for key in next, items do
    if type(key) ~= "number" or key < 1 or key ~= floor(key) then return nil end
    count, last = count + 1, key > last and key or last
  end
  local converts, ratio, safe = unpack(settings.encode_sparse_array)
  if ratio > 0 and last > safe and last > ratio * count then
    if converts then return nil end
    error("Cannot serialise table: excessively sparse array", 0)
  end
  return count > 0 and last or nil
end

local function number_text(value)
  if value ~= value or value == huge or value == -huge then
    local allowed = settings.encode_invalid_numbers[1]
    if not allowed then error("Cannot serialise number: must not be NaN or Inf", 0) end
    if allowed == "null" then return "null" end
    if value ~= value then return "nan" end
  end
  return format("%." .. settings.encode_number_precision[1] .. "g", value)
end

local function encode(value, parts, depth)
  local kind = type(value)
  if kind == "string" then
    parts[#parts + 1] = '"' .. gsub(value, '[%c"\\/]', escaped) .. '"'
  elseif kind == "number" then
    parts[#parts + 1] = number_text(value)
  elseif kind == "boolean" then
    parts[#parts + 1] = tostring(value)
  elseif value == nil or value == null then
    parts[#parts + 1] = "null"
  elseif kind ~= "table" then
    error("Cannot serialise " .. kind .. ": type not supported", 0)
  elseif depth > settings.encode_max_depth[1] then
    error("Cannot serialise, excessive nesting (" .. depth .. ")", 0)
  else
    local length = length_of(value)
    parts[#parts + 1] = length and "[" or "{"
    if length then
      for index = 1, length do
        if index > 1 then parts[#parts + 1] = "," end
        encode(value[index], parts, depth + 1)
      end
    else
      local is_first = true
      for key, item in next, value do
        if type(key) ~= "string" and type(key) ~= "number" then
          error("Cannot serialise " .. type(key) .. ": table key must be a number or string", 0)
        end
        if not is_first then parts[#parts + 1] = "," end
        is_first = false
        encode(type(key) == "number" and number_text(key) or key, parts, depth + 1)
        parts[#parts + 1] = ":"
        encode(item, parts, depth + 1)
      end
    end
    parts[#parts + 1] = length and "]" or "}"
  end
end

-- --- decode ----------------------------------------------------------------------------------------------------------

local function utf8(code)
  if code < 0x80 then return char(code) end
  if code < 0x800 then return char(0xC0 + floor(code / 0x40), 0x80 + code % 0x40) end
  if code < 0x10000 then
    return char(0xE0 + floor(code / 0x1000), 0x80 + floor(code / 0x40) % 0x40, 0x80 + code % 0x40)
  end
  return char(0xF0 + floor(code / 0x40000), 0x80 + floor(code / 0x1000) % 0x40, 0x80 + floor(code / 0x40) % 0x40, 0x80 + code % 0x40)
end

-- A scanner returns a token's kind, its value, and the position after it. If there is no token, it returns what is
-- wrong, and as a fourth result where, unless that is the beginning.

local function scan_unicode(text, at)
  local code = tonumber(match(text, "^\\u(%x%x%x%x)", at) or "", 16)
  if not code then return nil end
  if code < 0xD800 or code > 0xDFFF then return utf8(code), at + 6 end
  local low = code < 0xDC00 and match(text, "^\\u([dD][c-fC-F]%x%x)", at + 6)
  return low and utf8(0x10000 + (code - 0xD800) * 0x400 + tonumber(low, 16) - 0xDC00), at + 12
end

-- Unlike JSON, cjson takes all raw control characters but NUL.
local function scan_string(text, at)
  local parts, from = {}, at + 1
  while true do
    local stop = find(text, '["\\%z]', from) or #text + 1
    local mark = sub(text, stop, stop)
    parts[#parts + 1] = sub(text, from, stop - 1)
    if mark == '"' then return "T_STRING", concat(parts), stop + 1 end
    if mark ~= "\\" then return "unexpected end of string", nil, nil, stop end
    local escape = sub(text, stop + 1, stop + 1)
    local character = characters[escape]
    from = stop + 2
    if escape == "u" then character, from = scan_unicode(text, stop) end
    if not character then return escape == "u" and "invalid unicode escape code" or "invalid escape code", nil, nil, stop end
    parts[#parts + 1] = character
  end
end

-- The longest beginning of a lower-case word that C's strtod takes.
local function numeral_of(word)
  local digits, exponent = match(word, "^[+-]?0x%x+%.?%x*") or match(word, "^[+-]?0x%.%x+"), "^p[+-]?%d+"
  if not digits then digits, exponent = match(word, "^[+-]?%d+%.?%d*") or match(word, "^[+-]?%.%d+"), "^e[+-]?%d+" end
  if digits then return digits .. (match(word, exponent, #digits + 1) or "") end
  return match(word, "^[+-]?infinity") or match(word, "^[+-]?inf") or match(word, "^[+-]?nan")
end

local function scan_number(text, at)
  local word = lower(match(text, "^[%w.+-]*", at))
  local numeral = tonumber(word) and word or numeral_of(word)
  local is_beyond_json = not settings.decode_invalid_numbers[1] and (find(word, "^%-?[+in]") or find(word, "^%-?0[%dx]"))
  if numeral and not is_beyond_json and sub(word, 1, 1) ~= "." then return "T_NUMBER", tonumber(numeral), at + #numeral end
  local is_number = find(word, settings.decode_invalid_numbers[1] and "^[%d+-]" or "^[%d-]")
  return is_number and "invalid number" or "invalid token"
end

local MARKS = {
  ["{"] = "T_OBJ_BEGIN", ["}"] = "T_OBJ_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END", [","] = "T_COMMA", [":"] = "T_COLON",
  [""] = "T_END", ["\0"] = "T_END",
}
local WORDS = { t = { "true", "T_BOOLEAN", true }, f = { "false", "T_BOOLEAN", false }, n = { "null", "T_NULL", null } }

local function scan(text, at)
  local mark = sub(text, at, at)
  if MARKS[mark] then return MARKS[mark], nil, at + 1 end
  if mark == '"' then return scan_string(text, at) end
  local word = WORDS[mark]
  if word and sub(text, at, at + #word[1] - 1) == word[1] then return word[2], word[3], at + #word[1] end
  return scan_number(text, at)
end

local function decode(text)
  local kind, value, start, wrong_at -- the present token
  local stop = 1

  local function advance()
    start = find(text, "[^ \t\r\n]", stop) or #text + 1
    kind, value, stop, wrong_at = scan(text, start)
  end

  local function take(is_right, wanted)
    if not is_right then error("Expected " .. wanted .. " but found " .. kind .. " at character " .. (wrong_at or start), 0) end
    local taken = value
    advance()
    return taken
  end

  local function parse(depth)
    local is_array = kind == "T_ARR_BEGIN"
    if not is_array and kind ~= "T_OBJ_BEGIN" then return take(value ~= nil, "value") end
    if depth > settings.decode_max_depth[1] then
      error("Found too many nested data structures (" .. depth .. ") at character " .. start, 0)
    end
    local items, count = {}, 0
    advance()
    while kind ~= (is_array and "T_ARR_END" or "T_OBJ_END") do
      if count > 0 then take(kind == "T_COMMA", is_array and "comma or array end" or "comma or object end") end
      count = count + 1
      local key = is_array and count or take(kind == "T_STRING", "object key string")
      if not is_array then take(kind == "T_COLON", "colon") end
      items[key] = parse(depth + 1)
    end
    advance()
    return items
  end

  if #text >= 2 and find(sub(text, 1, 2), "%z") then error("JSON parser does not support UTF-16 or UTF-32", 0) end
  advance()
  local found = parse(1)
  take(kind == "T_END", "the end")
  return found
end

-- --- an instance -----------------------------------------------------------------------------------------------------

-- Each setting is a function, which changes the values that it is given and returns all of them.
local SETTINGS = {
  encode_sparse_array = { false, 2, 10, least = 0 },
  encode_max_depth = { 1000 },
  decode_max_depth = { 1000 },
  encode_number_precision = { 14, most = 14 },
  encode_keep_buffer = { true },
  encode_invalid_numbers = { false, word = "null" },
  decode_invalid_numbers = { true },
}
local SWITCHES = { [true] = true, [false] = false, on = true, off = false }

local function bad_argument(index, name, reason)
  error("bad argument #" .. index .. " to '" .. name .. "' (" .. reason .. ")", 0)
end

local function checked(name, index, given)
  local setting = SETTINGS[name]
  if setting[index] == nil then bad_argument(index, name, "found too many arguments") end
  if type(setting[index]) == "boolean" then
    if given == setting.word then return given end
    if SWITCHES[given] == nil then bad_argument(index, name, "invalid option '" .. tostring(given) .. "'") end
    return SWITCHES[given]
  end
  local number, least, most = floor(tonumber(given) or -1), setting.least or 1, setting.most or 2 ^ 31 - 1
  if number >= least and number <= most then return number end
  bad_argument(index, name, "expected integer between " .. least .. " and " .. most)
end

local function new()
  local cjson, own = { new = new, null = null, _NAME = "cjson", _VERSION = "2.1.0" }, {}
  for name, defaults in next, SETTINGS do
    own[name] = { unpack(defaults) }
    cjson[name] = function(...)
      for index, given in next, { ... } do own[name][index] = checked(name, index, given) end
      return unpack(own[name])
    end
  end

  function cjson.encode(...)
    if select("#", ...) ~= 1 then bad_argument(1, "encode", "expected 1 argument") end
    local parts = {}
    settings = own
    encode((...), parts, 1)
    return concat(parts)
  end

  function cjson.decode(text)
    if type(text) == "number" then text = tostring(text) end
    if type(text) ~= "string" then bad_argument(1, "decode", "string expected, got " .. type(text)) end
    settings = own
    return decode(text)
  end

  return cjson
end

return new
