-- What a script sees. It gets `exchange`, which gives the node a text and returns the node's next one, `sha1hex`,
-- `rand48`, and the libraries of cjson.lua and libraries.lua.
-- Nothing else leads out of here, and a script reaches none of them: it has copies of harmless functions, made anew.
--
-- Texts are in RESP. To the node: "c" and a command (RESP2), "C" and a command (RESP3), "a" and a command whose
-- permission is asked, or "d" and what a script returned.
-- From it: the reply of the command, or the next script as an array: what to do, digest, script, protocol, number of
-- keys, keys and arguments.

local exchange, sha1hex, rand48, new_cjson, bit, struct, cmsgpack = ...
local assert, error, ipairs, next, pairs, pcall, select = assert, error, ipairs, next, pairs, pcall, select
local setfenv, setmetatable, tonumber, tostring, type, unpack, xpcall = setfenv, setmetatable, tonumber, tostring, type, unpack, xpcall
local byte, find, format, gsub, sub = string.byte, string.find, string.format, string.gsub, string.sub
local concat, floor, ceil, modf = table.concat, math.floor, math.ceil, math.modf
local compile, collect, frame = loadstring, collectgarbage, debug.getinfo

-- --- RESP ------------------------------------------------------------------------------------------------------------

local function bulk(text)
  return "$" .. #text .. "\r\n" .. text .. "\r\n"
end

local function one_line(text)
  return (gsub(text, "[\r\n]", " "))
end

local read

local function read_items(data, at, count)
  local items = {}
  for index = 1, count do
    items[index], at = read(data, at)
  end
  return items, at
end

local readers = {
  ["+"] = function(head, _, at) return { ok = head }, at end,
  ["-"] = function(head, _, at) return { err = head }, at end,
  [":"] = function(head, _, at) return tonumber(head), at end,
  [","] = function(head, _, at) return { double = tonumber(head) }, at end,
  ["("] = function(head, _, at) return { big_number = head }, at end,
  ["#"] = function(head, _, at) return head == "t", at end,
  ["_"] = function(_, _, at) return nil, at end,
  ["$"] = function(head, data, at)
    local size = tonumber(head)
    if size < 0 then return false, at end
    return sub(data, at, at + size - 1), at + size + 2
  end,
  ["="] = function(head, data, at)
    local size = tonumber(head)
    local text = sub(data, at, at + size - 1)
    return { verbatim_string = { format = sub(text, 1, 3), string = sub(text, 5) } }, at + size + 2
  end,
  ["*"] = function(head, data, at)
    if head == "-1" then return false, at end
    return read_items(data, at, tonumber(head))
  end,
  ["%"] = function(head, data, at)
    local map, key = {}, nil
    for _ = 1, tonumber(head) do
      key, at = read(data, at)
      map[key], at = read(data, at)
    end
    return { map = map }, at
  end,
  ["~"] = function(head, data, at)
    local set, item = {}, nil
    for _ = 1, tonumber(head) do
      item, at = read(data, at)
      set[item] = true
    end
    return { set = set }, at
  end,
}
readers[">"] = readers["*"]

function read(data, at)
  local stop = find(data, "\r\n", at, true)
  return readers[sub(data, at, at)](sub(data, at + 1, stop - 1), data, stop + 2)
end

local function number_text(number)
  if number == floor(number) and number > -1e17 and number < 1e17 then return format("%.0f", number) end
  for digits = 15, 16 do
    local text = format("%." .. digits .. "g", number)
    if tonumber(text) == number then return text end
  end
  return format("%.17g", number)
end

-- The protocols of the client and, where it matters, of what the script has asked for with redis.setresp.
local client_protocol, protocol

local write

local function write_pairs(items, parts)
  local count = 0
  local start = #parts + 1
  parts[start] = ""
  for key, value in next, items do
    count = count + 1
    write(key, parts)
    write(value, parts)
  end
  parts[start] = client_protocol == 3 and "%" .. count .. "\r\n" or "*" .. 2 * count .. "\r\n"
end

local function write_set(items, parts)
  local count = 0
  local start = #parts + 1
  parts[start] = ""
  for item in next, items do
    count = count + 1
    write(item, parts)
  end
  parts[start] = (client_protocol == 3 and "~" or "*") .. count .. "\r\n"
end

local function write_table(value, parts)
  if type(value.err) == "string" then
    parts[#parts + 1] = "-" .. one_line(value.err) .. "\r\n"
  elseif type(value.ok) == "string" then
    parts[#parts + 1] = "+" .. one_line(value.ok) .. "\r\n"
  elseif type(value.double) == "number" then
    local text = number_text(value.double)
    parts[#parts + 1] = client_protocol == 3 and "," .. text .. "\r\n" or bulk(text)
  elseif type(value.map) == "table" then
    write_pairs(value.map, parts)
  elseif type(value.set) == "table" then
    write_set(value.set, parts)
  elseif type(value.big_number) == "string" then
    local text = one_line(value.big_number)
    parts[#parts + 1] = client_protocol == 3 and "(" .. text .. "\r\n" or bulk(text)
  elseif type(value.verbatim_string) == "table" then
    local text = tostring(value.verbatim_string.string)
    local kind = sub(tostring(value.verbatim_string.format) .. "txt", 1, 3)
    parts[#parts + 1] = client_protocol == 3 and "=" .. #text + 4 .. "\r\n" .. kind .. ":" .. text .. "\r\n" or bulk(text)
  else
    local count = 0
    while value[count + 1] ~= nil do count = count + 1 end
    parts[#parts + 1] = "*" .. count .. "\r\n"
    for index = 1, count do write(value[index], parts) end
  end
end

function write(value, parts)
  local kind = type(value)
  if kind == "string" then
    parts[#parts + 1] = bulk(value)
  elseif kind == "number" then
    local whole = value < 0 and ceil(value) or floor(value)
    parts[#parts + 1] = ":" .. (whole == whole and format("%d", whole) or "0") .. "\r\n"
  elseif kind == "table" then
    write_table(value, parts)
  elseif kind == "boolean" and protocol == 3 then
    parts[#parts + 1] = client_protocol == 3 and (value and "#t\r\n" or "#f\r\n") or (value and ":1\r\n" or ":0\r\n")
  elseif value == true then
    parts[#parts + 1] = ":1\r\n"
  else
    parts[#parts + 1] = client_protocol == 3 and "_\r\n" or "$-1\r\n"
  end
end

-- --- redis -----------------------------------------------------------------------------------------------------------

local function ask(kind, ...)
  local count = select("#", ...)
  if count == 0 then return { err = "ERR Please specify at least one argument for this redis lib call" } end
  local arguments, parts = { ... }, { kind .. "*", count, "\r\n" }
  for index = 1, count do
    local argument = arguments[index]
    if type(argument) == "number" then
      argument = number_text(argument)
    elseif type(argument) ~= "string" then
      return { err = "ERR Lua redis lib command arguments must be strings or integers" }
    end
    parts[index + 3] = bulk(argument)
  end
  return (read(exchange(concat(parts)), 1))
end

local redis = { LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3 }
redis.REPL_NONE, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_AOF, redis.REPL_ALL = 0, 2, 2, 1, 3
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = "7.2.0", 0x00070200

local function raised(reply)
  if type(reply) == "table" and reply.err then error(reply, 0) end
  return reply
end

function redis.pcall(...) return ask(protocol == 3 and "C" or "c", ...) end
function redis.call(...) return raised(redis.pcall(...)) end
function redis.acl_check_cmd(...) return raised(ask("a", ...)) == 1 end

function redis.sha1hex(...)
  local text = select("#", ...) == 1 and tostring((...))
  if type(text) ~= "string" then error("wrong number of arguments", 2) end
  return sha1hex(text)
end

function redis.status_reply(text)
  if type(text) ~= "string" then return { err = "ERR wrong number or type of arguments" } end
  return { ok = text }
end

function redis.error_reply(text)
  if type(text) ~= "string" then return { err = "ERR wrong number or type of arguments" } end
  text = gsub(text, "^%-", "")
  return { err = find(text, " ", 1, true) and text or "ERR " .. text }
end

function redis.setresp(version)
  if version ~= 2 and version ~= 3 then error("RESP version must be 2 or 3.", 2) end
  protocol = version
end

-- Accepted for scripts that were written for Redis. The log has what scripts did, so there is nothing to choose.
function redis.replicate_commands() return true end
function redis.set_repl() end
function redis.log() end
function redis.breakpoint() return false end
function redis.debug() end

-- --- math.random -----------------------------------------------------------------------------------------------------

-- Redis' generator, so a seed gives the same numbers. Each script begins without a state, which means a random one.
local random_state
local INT_MAX = 2 ^ 31 - 1

-- An argument as C's int.
local function integer(name, index, value)
  local number = tonumber(value)
  if not number then error("bad argument #" .. index .. " to '" .. name .. "' (number expected, got " .. type(value) .. ")", 3) end
  number = (modf(number) + 2 ^ 31) % 2 ^ 32 - 2 ^ 31
  return number == number and number or 0
end

function math.randomseed(seed)
  random_state = integer("randomseed", 1, seed) % 2 ^ 32 * 2 ^ 16 + 0x330E
end

function math.random(...)
  random_state = rand48(random_state)
  local count, share = select("#", ...), floor(random_state / 2 ^ 17) % INT_MAX / INT_MAX
  if count == 0 then return share end
  if count > 2 then error("wrong number of arguments", 2) end
  local low, high = count == 2 and integer("random", 1, ...) or 1, integer("random", count, select(count, ...))
  if low > high then error("bad argument #" .. count .. " to 'random' (interval is empty)", 2) end
  return floor(share * (high - low + 1)) + low
end

-- --- a script --------------------------------------------------------------------------------------------------------

string.dump = nil
getmetatable("").__metatable = "a script can't change this"

local libraries = { string = string, table = table, math = math, redis = redis, coroutine = coroutine }
libraries.bit, libraries.struct, libraries.cmsgpack = bit, struct, cmsgpack

-- As in Redis, the error of a command is text to who catches it with pcall, and a table to who calls redis.pcall.
local function caught(is_done, problem, ...)
  if not is_done and type(problem) == "table" and type(problem.err) == "string" then return false, problem.err end
  return is_done, problem, ...
end

local functions = {
  assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next, pairs = pairs,
  pcall = function(...) return caught(pcall(...)) end,
  rawequal = rawequal, rawget = rawget, rawset = rawset, select = select, setmetatable = setmetatable, tonumber = tonumber,
  tostring = tostring, type = type, unpack = unpack, xpcall = xpcall, gcinfo = gcinfo, _VERSION = _VERSION,
  collectgarbage = function() return collect("count") end,
}

local function environment(keys, arguments)
  local names = { KEYS = keys, ARGV = arguments, cjson = new_cjson() }
  for name, value in pairs(functions) do names[name] = value end
  for name, library in pairs(libraries) do
    names[name] = {}
    for key, value in pairs(library) do names[name][key] = value end
  end
  setmetatable(names, {
    __index = function(_, name)
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
  })
  names._G = setmetatable({}, {
    __index = names,
    __newindex = function() error("Attempt to modify a readonly table", 2) end,
    __metatable = "a script can't change this",
  })
  return names._G
end

-- What is wrong, with the script's line.
local function explained(problem)
  local text = type(problem) == "table" and problem.err
  if type(text) ~= "string" and type(text) ~= "number" then text = "ERR " .. tostring(problem) end
  for level = 2, 20 do
    local info = frame(level, "Sl")
    if not info then break end
    if info.source == "@user_script" then return { text = text, line = info.currentline } end
  end
  return { text = text }
end

local compiled, compiled_count = {}, 0

local function compile_script(script)
  local chunk = compiled[script]
  if chunk then return chunk end
  if byte(script) == 27 then return nil, "a script is text, and no bytecode" end
  local problem
  chunk, problem = compile(gsub(script, "^#![^\n]*", "", 1), "@user_script")
  if chunk then
    if compiled_count >= 500 then compiled, compiled_count = {}, 0 end
    compiled[script], compiled_count = chunk, compiled_count + 1
  end
  return chunk, problem
end

-- Ends this process, so that the node discards the script's writes. After any other error they count, as in Redis.
local function stop_without_memory(problem)
  if problem == "not enough memory" then error(problem, 0) end
end

local function run(request)
  local purpose, digest, script, version, key_count = unpack(request, 1, 5)
  client_protocol, protocol = tonumber(version), 2
  local chunk, problem = compile_script(script)
  if not chunk then return "-ERR Error compiling script (new function): " .. one_line(problem) .. "\r\n" end
  if purpose == "load" then return "+OK\r\n" end
  local keys, arguments, count = {}, {}, tonumber(key_count)
  for index = 6, #request do
    if index <= count + 5 then keys[index - 5] = request[index] else arguments[index - 5 - count] = request[index] end
  end
  random_state = nil
  setfenv(chunk, environment(keys, arguments))
  local is_done, value = xpcall(chunk, explained)
  if not is_done then
    stop_without_memory(value)
    if type(value) ~= "table" then value = { text = "ERR " .. tostring(value) } end -- `explained` itself has failed
    -- Lua forgets the line of a command in `return redis.call(...)`.
    local line = value.line or not find(script, "\n", 1, true) and 1
    local place = line and ", on @user_script:" .. line .. "." or "."
    return "-" .. one_line(value.text) .. " script: " .. digest .. place .. "\r\n"
  end
  local parts = {}
  local is_written, failure = pcall(write, value, parts)
  stop_without_memory(failure)
  return is_written and concat(parts) or "-ERR reached lua stack limit\r\n"
end

local answer = ""
while true do
  local request = read(exchange("d" .. answer), 1)
  answer = run(request)
  request = nil
  if collect("count") > 8192 then collect() end
end
