-- What a script sees. It gets `exchange`, which sends the node a request and waits for the reply, `sha1hex`, `rand48`,
-- and the libraries of cjson.lua and libraries.lua. A script reaches none of them: it has copies of harmless functions.
--
-- This returns `start` and `continue`. Each runs one script up to its next request, which is one of:
--   "c" or "C", arguments   a command, to be answered in RESP2 or RESP3, or with a number
--   "a", arguments          may the user run this command?
--   "d", RESP               the script has ended with this reply
--   "x"                     the script must run again, exclusively
--
-- Concurrent scripts are coroutines. Lua 5.1 can't yield from a metamethod or a callback of `gsub`, and all scripts share
-- one heap. So a script that calls a command there, has coroutines of its own or lacks memory runs exclusively instead.

local exchange, sha1hex, rand48, new_cjson, bit, struct, cmsgpack = ...
local assert, error, ipairs, next, pairs, pcall, select = assert, error, ipairs, next, pairs, pcall, select
local setfenv, setmetatable, tonumber, tostring, type, unpack, xpcall = setfenv, setmetatable, tonumber, tostring, type, unpack, xpcall
local byte, find, format, gsub, sub = string.byte, string.find, string.format, string.gsub, string.sub
local concat, floor, ceil, modf = table.concat, math.floor, math.ceil, math.modf
local compile, collect, frame = loadstring, collectgarbage, debug.getinfo
local create, resume, status, yield = coroutine.create, coroutine.resume, coroutine.status, coroutine.yield

local NO_MEMORY, NO_YIELD = "not enough memory", "attempt to yield across metamethod/C-call boundary"
local C_STACK_MAX = 8000 -- the arguments and results of a C function
local job -- the state of the running script: see `start`

-- --- RESP ------------------------------------------------------------------------------------------------------------

-- Lua formats every number as a float, which takes longer than all else in a short reply.
local DIGITS = {}
for number = 0, 1023 do DIGITS[number] = tostring(number) end

local function bulk(text)
  return "$" .. (DIGITS[#text] or #text) .. "\r\n" .. text .. "\r\n"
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
  if number % 1 == 0 and number > 0 and number < 2 ^ 31 then return DIGITS[number] or format("%d", number) end
  if number == floor(number) and number > -1e17 and number < 1e17 then return format("%.0f", number) end
  for digits = 15, 16 do
    local text = format("%." .. digits .. "g", number)
    if tonumber(text) == number then return text end
  end
  return format("%.17g", number)
end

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
  parts[start] = job.client_protocol == 3 and "%" .. count .. "\r\n" or "*" .. 2 * count .. "\r\n"
end

local function write_set(items, parts)
  local count = 0
  local start = #parts + 1
  parts[start] = ""
  for item in next, items do
    count = count + 1
    write(item, parts)
  end
  parts[start] = (job.client_protocol == 3 and "~" or "*") .. count .. "\r\n"
end

local function write_table(value, parts)
  if type(value.err) == "string" then
    parts[#parts + 1] = "-" .. one_line(value.err) .. "\r\n"
  elseif type(value.ok) == "string" then
    parts[#parts + 1] = "+" .. one_line(value.ok) .. "\r\n"
  elseif type(value.double) == "number" then
    local text = number_text(value.double)
    parts[#parts + 1] = job.client_protocol == 3 and "," .. text .. "\r\n" or bulk(text)
  elseif type(value.map) == "table" then
    write_pairs(value.map, parts)
  elseif type(value.set) == "table" then
    write_set(value.set, parts)
  elseif type(value.big_number) == "string" then
    local text = one_line(value.big_number)
    parts[#parts + 1] = job.client_protocol == 3 and "(" .. text .. "\r\n" or bulk(text)
  elseif type(value.verbatim_string) == "table" then
    local text = tostring(value.verbatim_string.string)
    local kind = sub(tostring(value.verbatim_string.format) .. "txt", 1, 3)
    parts[#parts + 1] = job.client_protocol == 3 and "=" .. #text + 4 .. "\r\n" .. kind .. ":" .. text .. "\r\n" or bulk(text)
  else
    local count = 0
    while value[count + 1] ~= nil do count = count + 1 end
    parts[#parts + 1] = "*" .. (DIGITS[count] or count) .. "\r\n"
    for index = 1, count do write(value[index], parts) end
  end
end

function write(value, parts)
  local kind = type(value)
  if kind == "string" then
    parts[#parts + 1] = bulk(value)
  elseif kind == "number" then
    local whole = value < 0 and ceil(value) or floor(value)
    parts[#parts + 1] = ":" .. (DIGITS[whole] or whole == whole and format("%d", whole) or "0") .. "\r\n"
  elseif kind == "table" then
    write_table(value, parts)
  elseif kind == "boolean" and job.protocol == 3 then
    parts[#parts + 1] = job.client_protocol == 3 and (value and "#t\r\n" or "#f\r\n") or (value and ":1\r\n" or ":0\r\n")
  elseif value == true then
    parts[#parts + 1] = ":1\r\n"
  else
    parts[#parts + 1] = job.client_protocol == 3 and "_\r\n" or "$-1\r\n"
  end
end

-- --- redis -----------------------------------------------------------------------------------------------------------

-- Returns a function that sends its arguments to the node. It has no helpers, as each would copy the arguments again.
local function requester(raises, kind)
  return function(...)
    local count, arguments, reply = select("#", ...), { ... }, nil
    if count == 0 then reply = "-ERR Please specify at least one argument for this redis lib call\r\n" end
    for index = 1, count do
      local given = type(arguments[index])
      if given == "number" then
        arguments[index] = number_text(arguments[index])
      elseif given ~= "string" then
        reply = "-ERR Lua redis lib command arguments must be strings or integers\r\n"
      end
    end
    reply = reply or (job.thread and yield or exchange)(kind or job.protocol == 3 and "C" or "c", unpack(arguments))
    if type(reply) == "number" then return reply end
    reply = read(reply, 1)
    if raises and type(reply) == "table" and reply.err then error(reply, 0) end
    return reply
  end
end

local redis = { LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3 }
redis.REPL_NONE, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_AOF, redis.REPL_ALL = 0, 2, 2, 1, 3
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = "7.2.0", 0x00070200

redis.call, redis.pcall = requester(true), requester(false)

local check_rights = requester(true, "a")
function redis.acl_check_cmd(...) return check_rights(...) == 1 end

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
  job.protocol = version
end

-- Accepted for scripts that were written for Redis. The log has what scripts did, so there is nothing to choose.
function redis.replicate_commands() return true end
function redis.set_repl() end
function redis.log() end
function redis.breakpoint() return false end
function redis.debug() end

-- --- math.random -----------------------------------------------------------------------------------------------------

-- Redis' generator, so a seed gives the same numbers. Each script begins without a state, which means a random one.
local INT_MAX = 2 ^ 31 - 1

-- An argument as C's int.
local function integer(name, index, value)
  local number = tonumber(value)
  if not number then error("bad argument #" .. index .. " to '" .. name .. "' (number expected, got " .. type(value) .. ")", 3) end
  number = (modf(number) + 2 ^ 31) % 2 ^ 32 - 2 ^ 31
  return number == number and number or 0
end

function math.randomseed(seed)
  job.random_state = integer("randomseed", 1, seed) % 2 ^ 32 * 2 ^ 16 + 0x330E
end

function math.random(...)
  job.random_state = rand48(job.random_state)
  local count, share = select("#", ...), floor(job.random_state / 2 ^ 17) % INT_MAX / INT_MAX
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

-- An error that only concurrency has caused must have no effect, even if the script catches it.
local function note(problem)
  if problem == NO_MEMORY or problem == NO_YIELD then job.needs_exclusive = true end
end

local function relay(thread, is_ok, ...)
  if is_ok and thread and status(thread) == "suspended" then return relay(thread, resume(thread, yield(...))) end
  if not is_ok then
    note((...))
    if job.needs_exclusive then error((...), 0) end
  end
  return is_ok, ...
end

-- A `pcall` that can yield. Only a Lua function can be a coroutine.
local function protected(action, ...)
  if not job.thread then return pcall(action, ...) end
  local is_lua, thread = pcall(create, action)
  if is_lua then return relay(thread, resume(thread, ...)) end
  return relay(nil, pcall(action, ...))
end

local function handled(handler, is_ok, ...)
  if is_ok then return true, ... end
  local is_handled, result = protected(handler, (...))
  if is_handled then return false, result end
  return false, "error in error handling"
end

-- As in Redis, the error of a command is text to who catches it with pcall, and a table to who calls redis.pcall.
local function caught(is_done, problem, ...)
  if not is_done and type(problem) == "table" and type(problem.err) == "string" then return false, problem.err end
  return is_done, problem, ...
end

-- Lua's own check of the count overflows, and then the process crashes. Each argument takes room from the results.
local function checked_unpack(items, first, last)
  if type(items) ~= "table" then error("bad argument #1 to 'unpack' (table expected, got " .. type(items) .. ")", 2) end
  first, last = first and integer("unpack", 2, first), last and integer("unpack", 3, last)
  if (last or #items) - (first or 1) + 1 >= C_STACK_MAX then error("too many results to unpack", 2) end
  if last then return unpack(items, first or 1, last) end
  if first then return unpack(items, first) end
  return unpack(items)
end

local functions = {
  assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next, pairs = pairs,
  pcall = function(...) return caught(protected(...)) end,
  xpcall = function(action, handler) return handled(handler, protected(action)) end,
  rawequal = rawequal, rawget = rawget, rawset = rawset, select = select, setmetatable = setmetatable, tonumber = tonumber,
  tostring = tostring, type = type, unpack = checked_unpack, gcinfo = gcinfo, _VERSION = _VERSION,
  collectgarbage = function() return collect("count") end,
}

-- A table constructor is much faster than a loop that fills a table.
local copiers = {}
for name, library in next, libraries do
  local fields = {}
  for key in next, library do fields[#fields + 1] = key .. " = library." .. key end
  copiers[name] = compile("local library = ... return { " .. concat(fields, ", ") .. " }")
end

-- A script gets its own copy of a library when it first uses it.
local lazy_globals = {
  __index = function(names, name)
    local value = functions[name] or name == "cjson" and new_cjson()
    if name == "coroutine" and job.thread then error(NO_YIELD, 0) end
    if libraries[name] then value = copiers[name](libraries[name]) end
    if not value then error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2) end
    names[name] = value
    return value
  end,
}

local function read_only() error("Attempt to modify a readonly table", 2) end

local function environment(keys, arguments)
  local names = setmetatable({ KEYS = keys, ARGV = arguments }, lazy_globals)
  names._G = setmetatable({}, { __index = names, __newindex = read_only, __metatable = "a script can't change this" })
  return names._G
end

-- What is wrong, with the script's line.
local function explained(problem)
  local text = type(problem) == "table" and problem.err
  if type(text) ~= "string" and type(text) ~= "number" then text = "ERR " .. tostring(problem) end
  for level = 0, 20 do
    local info
    if job.thread then info = frame(job.thread, level, "Sl") else info = frame(level, "Sl") end
    if not info then break end
    if info.source == "@user_script" then return { text = text, line = info.currentline } end
  end
  return { text = text }
end

local compiled, compiled_count = {}, 0

-- Returns a factory of closures, so that each run of the script has its own environment.
local function compile_script(script)
  if compiled[script] then return compiled[script] end
  if byte(script) == 27 then return nil, "a script is text, and no bytecode" end
  local body = gsub(script, "^#![^\n]*", "", 1)
  local chunk, problem = compile(body, "@user_script") -- so the body can't close the function below
  if chunk then chunk, problem = compile("return function(...) " .. body .. "\nend", "@user_script") end
  if chunk then
    if compiled_count >= 500 then compiled, compiled_count = {}, 0 end
    compiled[script], compiled_count = chunk, compiled_count + 1
  end
  return chunk, problem
end

-- Ends this process, so that the node discards the script's writes. After any other error they count, as in Redis.
local function check_memory(problem)
  if problem == NO_MEMORY then error(problem, 0) end
  note(problem)
end

local function reply_of(is_ok, value)
  if not is_ok then
    check_memory(value)
    if type(value) ~= "table" then value = { text = "ERR " .. tostring(value) } end -- `explained` itself has failed
    -- Lua forgets the line of a command in `return redis.call(...)`.
    local line = value.line or not find(job.script, "\n", 1, true) and 1
    local place = line and ", on @user_script:" .. line .. "." or "."
    return "-" .. one_line(value.text) .. " script: " .. job.digest .. place .. "\r\n"
  end
  local parts = {}
  local is_written, failure = pcall(write, value, parts)
  check_memory(failure)
  return is_written and concat(parts) or "-ERR reached lua stack limit\r\n"
end

-- --- running ---------------------------------------------------------------------------------------------------------

local suspended = {} -- jobs by number
local GARBAGE_KIB = 8192

local function finish(...)
  suspended[job.number], job = nil, nil
  if collect("count") > GARBAGE_KIB and not next(suspended) then collect() end
  return ...
end

local function after_step(is_ok, value, ...)
  if is_ok and status(job.thread) == "suspended" then return value, ... end
  if not is_ok then
    note(value)
    local is_explained, problem = pcall(explained, value)
    value = (is_explained or type(problem) == "string") and problem
  end
  local reply = reply_of(is_ok, value)
  return finish(job.needs_exclusive and "x" or "d", reply)
end

local function continue(number, ...)
  job = suspended[number]
  return after_step(resume(job.thread, ...))
end

-- Without `keys`, the script is only compiled.
local function start(number, script, digest, client_protocol, is_exclusive, keys, arguments)
  local factory, problem = compile_script(script)
  if not factory then
    if problem == NO_MEMORY then error(problem, 0) end
    return "d", "-ERR Error compiling script (new function): " .. one_line(problem) .. "\r\n"
  end
  if not keys then return "d", "+OK\r\n" end
  local body = setfenv(factory(), environment(keys, arguments))
  job = { number = number, script = script, digest = digest, client_protocol = client_protocol, protocol = 2 }
  if is_exclusive then return finish("d", reply_of(xpcall(body, explained))) end
  suspended[number], job.thread = job, create(body)
  return continue(number)
end

return start, continue
