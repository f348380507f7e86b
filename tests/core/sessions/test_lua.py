"""The interpreter as its node sees it, and the language as a script sees it."""

import json

import pytest

from riverbus import limits
from riverbus.core.model.refusals import SCRIPT_NO_MEMORY, SCRIPT_TOO_SLOW
from riverbus.messages import NULL_ARRAY, OK, ErrorReply, Members, Verbatim
from tests.core.lua import GET, Lua


@pytest.fixture
def lua():
    return Lua()


def test_an_ordinary_script_ends_at_once(lua):
    assert lua.start(f"for _ = 1, 20 do {GET} end return {GET}").result == "k"
    assert not lua.queue


def test_scripts_beyond_the_budget_of_a_turn_go_on_in_the_run_queue(lua):
    callers = [lua.start(f"return {GET}") for _ in range(1000)]
    assert callers[0].data
    assert not callers[-1].data
    lua.settle()
    assert {caller.result for caller in callers} == {"k"}


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("return loadstring('return ... + #ARGV')(41)", ":41"),
        (f'return loadstring("return {GET}")()', "k"),
        ("return select('#', loadstring(''))", ":1"),
        ("local f, why = loadstring('(', '=mine') return tostring(f) .. why:sub(1, 7)", "nilmine:1:"),
        ("return select(2, loadstring('x x')):match('%b[]') == '[string \"x x\"]'", ":1"),
        (r"return select(2, loadstring('\27LuaQ')):match('unexpected')", "unexpected"),
        ("return select(2, loadstring(('('):rep(1e4) .. 'x')):match('levels')", "levels"),
        ("return select(2, pcall(loadstring('x = 1'))):match('readonly')", "readonly"),
        ("return select(2, pcall(loadstring, {})):match('expected')", "expected"),
        ("for i = 1, 2e4 do loadstring('local a') end return collectgarbage('count') < 1000", ":1"),
    ],
)
def test_loadstring_compiles_only_text(lua, text, result):
    assert lua.result(text) == result


def test_concurrent_scripts_share_no_state(lua):
    text = f"""ARGV.mine = ARGV[1] math.randomseed(ARGV[1])
        cjson.encode_number_precision(ARGV[1]) redis.setresp(2 + ARGV[1] % 2)
        pcall(function() xpcall(function() {GET} end, error) end)
        return ARGV.mine .. math.random(1e9) .. cjson.encode(1 / 3) .. tostring({GET})"""
    numbers, answers = [b"%d" % number for number in range(1, 10)], []
    one_by_one = [lua.result(text, number) for number in numbers]
    callers = [lua.start(text, number, answers=answers) for number in numbers]
    while answers:
        answers.pop(0)(b"k")
        lua.settle()
    assert [caller.result for caller in callers] == one_by_one
    assert [result[0] for result in one_by_one] == [number.decode() for number in numbers]


def test_a_script_that_waits_for_a_reply_holds_up_no_other(lua):
    answers = []
    waiting = lua.start(f"return {GET}", answers=answers)
    assert lua.result(f"return {GET} .. {GET}") == "kk"
    answers[0](b"late")
    lua.settle()
    assert waiting.result == "late"


@pytest.mark.parametrize(
    "text",
    [
        f"return (string.gsub('a', 'a', function() return {GET} end))",
        f"return (select(2, pcall(string.gsub, 'a', 'a', function() return {GET} end)))",
        f"return (string.gsub('a', 'a', function() return select(2, pcall(function() return {GET} end)) end))",
        f"return setmetatable({{}}, {{__index = function() return {GET} end}}).a",
        f"local got table.sort({{1, 2}}, function() got = {GET} end) return got",
        f"for value in function() return {GET} end do return value end",
        f"return coroutine.wrap(function() coroutine.yield({GET}) end)()",
        f"return select(2, xpcall(error, function() return {GET} end))",
    ],
)
def test_a_script_can_wait_where_lua_can_not_yield(lua, text):
    answers = []
    caller = lua.start(text, answers=answers)
    answers.pop()(b"late")
    lua.settle()
    assert caller.result == "late"


def test_the_same_seed_gives_the_same_numbers_and_the_same_turns():
    text = "local t = {} for i = 1, 5e4 do t['k' .. math.random(1e9)] = i end return next(t)"
    runs = [(lua.result(text), lua.turns, lua.queue.left) for lua in (Lua(1), Lua(1), Lua(2))]
    assert runs[0] == runs[1]
    assert runs[0][0] != runs[2][0]
    assert runs[0][1] > 1


def test_a_compiled_script_is_kept_under_its_digest(lua):
    assert [lua.run(f"return {number}", digest=b"same").result for number in (1, 2)] == [":1", ":1"]


@pytest.mark.parametrize(
    ("number", "text"),
    [
        ("1700000000000000000", b"1700000000000000000"),
        ("2^53 - 1", b"9007199254740991"),
        ("-2^62", b"-4611686018427387904"),
        ("1e19", b"1e+19"),
        ("0.1", b"0.1"),
        ("0 * -1", b"0"),
        ("-1 / 0", b"-inf"),
    ],
)
def test_a_number_reaches_a_command_with_all_its_digits(lua, number, text):
    assert lua.run(f"redis.call('get', {number})").commands[0].key == text


@pytest.mark.parametrize(
    ("protocol", "reply", "seen"),
    [
        (2, [1, b"a", None, [OK], NULL_ARRAY, 1.5, True], '[1,"a",false,[{"ok":"OK"}],false,"1.5",1]'),
        (2, ErrorReply("ERR no"), '{"err":"ERR no"}'),
        (3, [1.5, True, {b"a": 1}], '[{"double":1.5},true,{"map":{"a":1}}]'),
        (3, Members([b"a"]), '{"set":{"a":true}}'),
        (3, Verbatim("a\r\nb"), r'{"verbatim_string":{"string":"a\r\nb","format":"txt"}}'),
        (3, None, "null"),
    ],
)
def test_replies_become_lua_values(lua, protocol, reply, seen):
    answers = []
    caller = lua.start(f"redis.setresp({protocol}) return cjson.encode((redis.pcall('get', 'k')))", answers=answers)
    answers.pop()(reply)
    lua.settle()
    assert json.loads(caller.data.split(b"\r\n")[1]) == json.loads(seen)


def test_results_and_cjson_read_tables_raw(lua):
    table = f"setmetatable({{[1] = 1, [3] = 3}}, {{__index = function() return {GET} end}})"
    assert lua.run(f"return {table}").data == b"*1\r\n:1\r\n"
    assert lua.result(f"return cjson.encode({table})") == "[1,null,3]"


def test_pcall_adds_no_result(lua):
    assert lua.result("return select('#', pcall(function() end))") == ":1"


def test_a_command_takes_7999_unpacked_arguments(lua):
    caller = lua.run("local t = {} for i = 1, 7999 do t[i] = i end return redis.call('rpush', 'k', unpack(t))")
    assert caller.result == "k"
    assert b"7999" in caller.commands[0][1]


@pytest.mark.parametrize(
    "change",
    [
        "x = 1",
        "redis = 1",
        "KEYS = 1",
        "rawset(_G, 'x', 1)",
        "setmetatable(_G, {})",
        "setmetatable(string, nil)",
        "getmetatable(_G).__index = {}",
        "getmetatable('').__index = {}",
        "getmetatable('').__index.len = 1",
        "table.insert(math, 1)",
        *(f"{name}.x = 1" for name in ("redis", "cjson", "cmsgpack", "struct", "bit", "table", "coroutine")),
    ],
)
def test_globals_and_libraries_are_read_only(lua, change):
    assert "Attempt to modify a readonly table" in lua.result(change)


def test_a_script_leaves_no_settings_in_its_machine(lua):
    lua.run("cjson.encode_number_precision(1) redis.setresp(3) collectgarbage('stop') ARGV.left = 1")
    assert lua.run("return {cjson.encode(1.25), false, ARGV.left}").data == b"*2\r\n$4\r\n1.25\r\n$-1\r\n"


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("\n\nerror('no')", "ERR user_script:3: no script: , on @user_script:3."),
        ("#!lua\nreturn redis.sha1hex()", "ERR wrong number of arguments script: , on @user_script:2."),
        ("error({})", "ERR unknown error script: , on @user_script:1."),
        ("error(nil)", "ERR nil script: , on @user_script:1."),
        ("error(setmetatable({err = true}, {__tostring = error}))", "ERR C stack overflow"),
        ("return {err = 'A\\r\\nb\\r\\n'}", "A  b"),
        ("coroutine.yield()", "ERR attempt to yield across metamethod/C-call boundary script: , on @user_script:1."),
    ],
)  # fmt: skip
def test_errors_say_where_they_are(lua, text, error):
    assert lua.result(text) == error


def test_a_long_error_is_cut(lua):
    assert len(lua.result("return {err = ('x'):rep(1e6)}")) == limits.SCRIPT_ERROR_BYTES_MAX


@pytest.mark.parametrize("step", ["", GET, "pcall(function() while true do end end)"])
def test_a_kill_ends_the_runaway_script_and_spares_the_others(lua, step):
    assert not lua.interpreter.stop()
    answers = []
    harmless, runaway = lua.start(f"return {GET}", answers=answers), lua.start(f"while true do {step} end")
    assert lua.interpreter.stop()
    answers.pop()(b"k")
    lua.settle()
    assert "SCRIPT KILL" in runaway.result
    assert runaway.is_aborted
    assert harmless.result == "k"


def test_a_reply_for_a_killed_script_is_ignored(lua):
    answers = []
    caller = lua.start(f"{GET} {GET}", answers=answers)
    assert lua.interpreter.stop()
    answers.pop()(b"k")
    lua.settle()
    assert (len(caller.commands), caller.is_aborted) == (1, True)


def test_large_scripts_take_turns_and_small_ones_pass_them(lua, monkeypatch):
    monkeypatch.setattr(limits, "SCRIPT_SMALL_BYTES", 2**19)
    answers = []
    callers = [lua.start(f"local s = ('x'):rep(1e6) return {GET} .. #s", answers=answers) for _ in range(3)]
    for caller in callers:
        assert lua.result(f"return {GET}") == "k"
        [answer] = answers
        answers.clear()
        answer(b"k")
        lua.settle()
        assert caller.result == "k1000000"


def test_only_an_urgent_script_passes_those_that_wait_for_room(lua, monkeypatch):
    monkeypatch.setattr(limits, "SCRIPTS_RUNNING_MAX", 1)
    answers = []
    running, waiting = lua.start(f"return {GET}", answers=answers), lua.start("return 2")
    assert lua.start("return 3", is_urgent=True).result == ":3"
    lua.settle()
    assert waiting.data is None
    answers.pop()(b"late")
    lua.settle()
    assert (running.result, waiting.result) == ("late", ":2")


@pytest.mark.parametrize(
    ("work", "error"), [("for _ = 1, 1e6 do end", SCRIPT_TOO_SLOW), ("local s = ('x'):rep(6e5)", SCRIPT_NO_MEMORY)]
)
def test_an_urgent_script_gets_little_time_and_memory(lua, monkeypatch, work, error):
    monkeypatch.setattr(limits, "DRAFT_SCRIPT_US", 3000)
    monkeypatch.setattr(limits, "SCRIPT_SMALL_BYTES", 2**19)
    urgent = lua.start(f"{work} return 1", is_urgent=True)
    assert lua.result(f"{work} return 1") == ":1"
    assert (urgent.result, urgent.is_aborted) == (error.text, True)
