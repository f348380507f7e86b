"""Scripts that take all the time, memory or stack that they can get, and the faults that Redis has had in its Lua."""

import pytest

from riverbus import limits
from riverbus.commands import GetString
from riverbus.core.model.refusals import SCRIPT_NO_MEMORY, SCRIPT_RESULT_TOO_LARGE, SCRIPT_TOO_LARGE, SCRIPT_TOO_SLOW
from tests.core.lua import CODEC, GET, Lua

LONG = "local s = ('1'):rep(2^20) "
LIST = "local t = {} for i = 1, 2^16 do t[i] = i end "
# Each would take seconds or much more, in few instructions of the virtual machine or in none.
SLOW = {
    "a loop": "while true do end",
    "a loop that catches what ends it": "while true do pcall(function() while true do end end) end",
    "a loop in a coroutine": "coroutine.wrap(function() while true do end end)()",
    "a loop in an error handler": "xpcall(error, function() while true do end end)",
    "a loop in an error's text": "error(setmetatable({err = true}, {__tostring = function() while true do end end}))",
    "tail calls": "local function f() return f() end f()",
    "commands": f"while true do {GET} end",
    "find": "string.find(('a'):rep(5000), ('a-'):rep(60) .. 'b')",
    "plain find": LONG + "s:find(s:sub(2^19) .. 'x', 1, true)",
    "match": LONG + "s:match('.-.-x')",
    "gmatch": LONG + "for _ in s:gmatch('%b1x') do end",
    "gsub": LONG + "s:gsub('(1*)%1x', '')",
    "a long class": LONG + "s:find('[^' .. ('x'):rep(2^20) .. ']*y')",
    "insert before the front": "table.insert({}, -2^31 + 1, 1)",
    "insert at the front": LIST + "for _ = 1, 1e4 do table.insert(t, 1, 0) end",
    "remove at the front": LIST + "for _ = 1, 1e4 do table.remove(t, 1) end",
    "sort": LIST + "for _ = 1, 1e3 do table.sort(t) end",
    "concat": LIST + "for _ = 1, 1e3 do table.concat(t) end",
    "unpack": LIST + "for _ = 1, 1e5 do unpack(t, 1, 7000) end",
    "next in an emptied table": LIST + "for i = 1, #t do t[i] = nil end for _ = 1, 1e5 do next(t) end",
    "equal hashes": "local t = {} for i = 1, 1e5 do t[struct.unpack('d', struct.pack('ii', -i, 2^30 + i))] = 1 end",
    "joining long strings": LONG + "for i = 1, 1e4 do local _ = s .. i end",
    "comparing long strings": LONG + "local u = s .. 'x' for _ = 1, 1e5 do local _ = s < u end",
    "long numerals": "local s = ('1'):rep(6e4) for _ = 1, 1e5 do local _ = s + 1 end",
    "long formats": "for _ = 1, 1e5 do ('%99.99f'):format(1e308) end",
    "fmod": "for _ = 1, 1e5 do math.fmod(1e308, 3e-308) end",
    "the collector": LIST + "for _ = 1, 1e4 do collectgarbage() end",
    "sha1hex": LONG + "for _ = 1, 1e3 do redis.sha1hex(s) end",
    "cjson": LONG + "s = (' '):rep(#s) .. '1' for _ = 1, 1e4 do cjson.decode(s) end",
    "struct": "local s = ('x'):rep(2^20) for _ = 1, 1e3 do struct.size(s) end",
    "loadstring": "local s = ('a = a + 1 '):rep(1e5) for _ = 1, 1e3 do loadstring(s) end",
    "errors of a loaded text": LONG + "local f = loadstring('error(1) --' .. s) while true do pcall(f) end",
    "the compiler's jump lists": "local a if a then " + "elseif a then " * 60_000 + "end",
}  # fmt: skip
DOUBLING = "local t = {} for _ = 1, 40 do t = {t, t, t, t, ('x'):rep(2^12)} end "
LARGE = {
    "a text without end": "local s = 'x' while true do s = s .. s end",
    "a table without end": "local t = {} while true do t[#t + 1] = {} end",
    "a huge text at once": LONG + "return s" + " .. s" * 100,
    "a huge repetition": "return #string.rep('0123456789', 1e9)",
    "a caught one": "pcall(string.rep, 'x', 2^30) return 1",
    "coroutines": "local t = {} while true do t[#t + 1] = coroutine.create(function() end) end",
    "arguments": "local function f(...) return 1 + f(1, ...) end f()",
    "a reply": DOUBLING + "return t",
    "cjson.encode (CVE-2022-24834)": DOUBLING + "cjson.encode(t)",
    "cmsgpack.pack (CVE-2022-24834)": DOUBLING + "cmsgpack.pack(t)",
}
DEEP = {
    "calls": ("local function f() return 1 + f() end f()", "stack overflow"),
    "gsub": ("local function f() ('a'):gsub('a', f) end f()", "C stack overflow"),
    "coroutines": ("local function f() coroutine.wrap(f)() end f()", "C stack overflow"),
    "__index": ("local t = setmetatable({}, {__index = function(t) return t.a end}) return t.a", "C stack overflow"),
    "the parser": ("return " + "(" * 10_000, "too many syntax levels"),
    "a pattern": ("('a'):rep(1e6):find(('a?'):rep(1e6))", "pattern too complex"),
    "a pattern within gsub": (
        "local function f(n) ('a'):gsub('a', function() if n < 190 then f(n + 1) end; "
        "('a'):rep(1e5):find(('a?'):rep(1e5)) end) end f(1)",
        "pattern too complex",
    ),
    "a reply": ("local t = {} t[1] = t return t", "reached lua stack limit"),
    "a reply's map": ("local t = {} t.map = {t} return t", "reached lua stack limit"),
    "cjson.encode": ("cjson.encode_max_depth(2^30) local t = {} t.a = t cjson.encode(t)", "excessive nesting"),
    "cjson.decode": ("cjson.decode_max_depth(2^30) cjson.decode(('['):rep(1e6))", "too many nested"),
    "cmsgpack.unpack": ("cmsgpack.unpack(('\\145'):rep(1e6))", "stack overflow"),
}  # fmt: skip
ADVISORIES = {
    "CVE-2014-5461": (f"local function f({', '.join(f'a{n}' for n in range(190))}, ...) return 'fine' end "
                      "return coroutine.wrap(function() return (f()) end)()", "fine"),
    "CVE-2015-4335": ("\x1bLuaQ\0", "Error compiling script"),
    "CVE-2015-8080, CVE-2020-14147": ("struct.pack('>I2147483648', 10)", "integral size overflow"),
    "CVE-2018-11218, pack": ("local t = {} for i = 1, 7990 do t[i] = i end cmsgpack.pack(unpack(t))", "Too many"),
    "CVE-2018-11218, unpack": ("cmsgpack.unpack(('\\1'):rep(1e5))", "too many return values"),
    "CVE-2018-11219": ("struct.unpack('bc0', '\\255abc')", "data string too short"),
    "CVE-2018-11219, offset": ("struct.unpack('b', 'abc', -2^63)", "data string too short"),
    "CVE-2021-32626": ("local t = {} for _ = 1, 1e4 do t = {set = {[t] = 1}} end return t", "reached lua stack limit"),
    "CVE-2022-0543": ("return package", "nonexistent global variable 'package'"),
    "CVE-2022-24735": ("redis.call = error", "readonly table"),
    "CVE-2022-24736": ("getmetatable(_G).__index = nil", "readonly table"),
    "CVE-2022-24834": ("cmsgpack.unpack('\\219\\255\\255\\255\\255')", "Missing bytes"),
    "CVE-2024-31449": ("return bit.tohex(65535, -2^31)", "0000FFFF"),
    "CVE-2024-46981": ("return newproxy(true)", "nonexistent global variable 'newproxy'"),
    "CVE-2025-46817": ("return unpack({}, 0, 2^31 - 1)", "too many results to unpack"),
    "CVE-2025-46818": ("getmetatable('').__call = error", "readonly table"),
    "CVE-2025-46818, environments": ("return setfenv", "nonexistent global variable 'setfenv'"),
    "CVE-2025-46819": ("return [" + "=" * 100_000 + "[fine]" + "=" * 100_000 + "]", "fine"),
    "CVE-2025-49844": ("load(collectgarbage)", "nonexistent global variable 'load'"),
}  # fmt: skip


@pytest.fixture
def lua():
    lua = Lua()
    yield lua
    assert lua.result(f"return {GET}") == "k"


@pytest.mark.sampled
@pytest.mark.parametrize("harm", SLOW)
def test_all_work_is_counted_and_spread_over_turns(lua, monkeypatch, harm):
    monkeypatch.setattr(limits, "SCRIPT_TIME_US", 40_000)
    harmful, harmless = lua.start(SLOW[harm]), lua.start(f"return {GET} .. {GET}")
    lua.queue.run()
    assert (harmful.data, harmless.result) == (None, "kk")
    lua.settle()
    assert (harmful.result, harmful.is_aborted) == (SCRIPT_TOO_SLOW.text, True)
    assert lua.turns >= 30_000 // (limits.QUANTUM_US + 2 * limits.SCRIPT_SLICE_US)


@pytest.mark.parametrize("harm", LARGE)
def test_a_script_with_too_much_memory_is_aborted(monkeypatch, harm):
    monkeypatch.setattr(limits, "SCRIPT_MEMORY_BYTES", 4 * 2**20)
    lua = Lua()
    harmful = lua.run(LARGE[harm])
    assert (harmful.result, harmful.is_aborted) == (SCRIPT_NO_MEMORY.text, True)
    assert lua.result(LONG + "return #s") == ":1048576"


def test_garbage_is_collected_before_the_limit(lua, monkeypatch):
    monkeypatch.setattr(limits, "SCRIPT_MEMORY_BYTES", 8 * 2**20)
    assert lua.result(LONG + "for i = 1, 40 do local _ = s .. i end return 1") == ":1"


def test_a_command_is_measured_before_it_is_copied(lua):
    caller = lua.run(LONG + "local t = {} for i = 1, 7000 do t[i] = s end redis.pcall('rpush', 'k', unpack(t))")
    assert (caller.result, caller.commands) == (SCRIPT_TOO_LARGE.text, [])


def test_a_script_whose_result_no_client_could_get_is_aborted(lua, monkeypatch):
    monkeypatch.setattr(limits, "OUTBOX_REPLIES_BYTES_MAX", 2**20)
    caller = lua.run(LONG + "return s")
    assert (caller.result, caller.is_aborted) == (SCRIPT_RESULT_TOO_LARGE.text, True)


def test_long_strings_that_differ_in_few_bytes_do_not_collide(lua, monkeypatch):
    monkeypatch.setattr(limits, "SCRIPT_TIME_US", 100_000)
    assert lua.result("local s, t = ('x'):rep(400), {} for i = 1e4, 2e4 do t[i .. s] = 1 end return 1") == ":1"


@pytest.mark.parametrize("harm", DEEP)
def test_deep_recursion_is_an_error(lua, harm):
    text, error = DEEP[harm]
    assert error.encode() in lua.run(text).data


@pytest.mark.parametrize("advisory", ADVISORIES)
def test_the_faults_of_redis_advisories_are_absent(lua, advisory):
    text, expected = ADVISORIES[advisory]
    assert expected.encode() in lua.run(text).data


def test_huge_ranges_are_errors_that_a_script_can_catch(lua):
    for each in ["0, 2^31 - 1", "-2^31, 2^31 - 1", "-2^31", "2^32, 2^32 + 2^31 - 1", "'0', '2147483647'", "1, 8000"]:
        result = lua.result(f"error(select(2, pcall(unpack, {{}}, {each})), 0)")
        assert result.startswith("ERR too many results to unpack script")
    full = "cjson.decode('[' .. ('1,'):rep(7998) .. '1]')"
    counts = [full, "{1, 2, 3}, 2", "{}, nil, 4", "{}, 2^31 - 1, 2^31 - 1", "{1}, 3, 2"]
    assert [lua.result(f"return select('#', unpack({each}))") for each in counts] == [":7999", ":2", ":4", ":1", ":0"]


def test_struct_refuses_positions_and_sizes_that_are_no_numbers(lua):
    for each in ["'d', '12345678', 0/0", "'dc0d', struct.pack('d', 0/0) .. '12345678'", "'bc0', '\\255abc'"]:
        assert "(data string too short)" in lua.result(f"error(select(2, pcall(struct.unpack, {each})), 0)")


@pytest.mark.variation
def test_a_value_of_32_mib_is_decoded_changed_and_stored(monkeypatch):
    monkeypatch.setattr(limits, "SCRIPT_COMMANDS_BYTES_MAX", 64 * 2**20)
    text = "local job = cjson.decode(ARGV[1]) job.done = true return #redis.call('get', cjson.encode(job))"
    lua = Lua(codec=CODEC._replace(parsers=[lambda words: GetString(words[1])]))
    assert lua.result(text, b'{"data":"%b"}' % (b"x" * 2**25)) == f":{2**25 + 23}"
