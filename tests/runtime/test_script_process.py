"""The interpreter's process as its node sees it."""

import asyncio
import os
import signal

import pytest

from riverbus.commands import Eval
from riverbus.core.ports.interfaces import Script
from riverbus.messages import ErrorReply
from riverbus.runtime.scripts import interpreter, sandbox
from riverbus.runtime.scripts.interpreter import ScriptProcess

pytestmark = pytest.mark.uvloop

GET = "redis.call('get', 'k')"


class Caller:
    """Answers GET with the key's name, and runs the script again when it is told to, as a node does."""

    def __init__(self, process, text, *arguments):
        self.result = asyncio.get_running_loop().create_future()
        self.script = Script(text.encode(), b"", Eval(b"", (), arguments))
        process.run(self.script, self)

    def call(self, command, answer):
        answer(command.key)

    def ended(self, reply):
        self.result.set_result(reply.text if isinstance(reply, ErrorReply) else reply.data.split()[-1].decode())

    def stopped(self, error):
        self.ended(error)


async def results(*callers):
    async with asyncio.timeout(60):
        return [await caller.result for caller in callers]


@pytest.fixture
async def process():
    process = ScriptProcess(asyncio.get_running_loop(), lambda act, *given: act(*given))
    yield process
    await process.close()


async def test_concurrent_scripts_share_no_state(process):
    text = f"""rawset(_G, 'mine', ARGV[1]) string.mine = ARGV[1] math.randomseed(ARGV[1])
        cjson.encode_number_precision(ARGV[1]) redis.setresp(2 + ARGV[1] % 2)
        pcall(function() xpcall(function() {GET} end, error) end)
        return mine .. string.mine .. math.random(1e9) .. cjson.encode(1 / 3) .. redis.call('get', ARGV[1])"""
    numbers = [b"%d" % number for number in range(1, 10)]
    one_by_one = [(await results(Caller(process, text, number)))[0] for number in numbers]
    callers = [Caller(process, text, number) for number in numbers]
    assert await results(*callers) == one_by_one
    assert [result[:2] for result in one_by_one] == [2 * number.decode() for number in numbers]


async def test_commands_where_lua_can_not_yield(process):
    texts = [
        f"return (string.gsub('a', 'a', function() return {GET} end))",
        f"return (select(2, pcall(string.gsub, 'a', 'a', function() return {GET} end)))",
        f"return (string.gsub('a', 'a', function() return select(2, pcall(function() return {GET} end)) end))",
        f"return setmetatable({{}}, {{__index = function() return {GET} end}}).a",
        f"return setmetatable({{}}, {{__index = function(_, name) return name == 'big_number' and {GET} end}})",
        f"for value in function() return {GET} end do return value end",
        f"return coroutine.wrap(function() coroutine.yield({GET}) end)()",
        f"return select(2, xpcall(error, function() return {GET} end))",
    ]
    assert await results(*[Caller(process, text) for text in texts]) == ["k"] * len(texts)


async def test_huge_ranges_are_errors_that_a_script_can_catch(process):
    ranges = ["0, 2^31 - 1", "-2^31, 2^31 - 1", "-2^31", "2^32, 2^32 + 2^31 - 1", "'0', '2147483647'", "1, 8000"]
    texts = [f"error(select(2, pcall(unpack, {{}}, {each})), 0)" for each in ranges]
    for result in await results(*[Caller(process, text) for text in texts]):
        assert result.startswith("ERR too many results to unpack script")
    counts = [
        "cjson.decode('[' .. ('1,'):rep(7998) .. '1]')",
        "{1, 2, 3}, 2",
        "{}, nil, 4",
        "{}, 2^31 - 1, 2^31 - 1",
        "{1}, 3, 2",
    ]
    callers = [Caller(process, f"return select('#', unpack({each}))") for each in counts]
    assert await results(*callers) == [":7999", ":2", ":4", ":1", ":0"]


HELPERS = {
    "to_bytes": "struct.pack('d', 1)",
    "of_bytes": "cmsgpack.unpack('\\204a')",
    "bitwise": "bit.bor(1)",
    "sha1hex": "redis.sha1hex('')",
    "rand48": "math.random()",
    "Sandbox._exchange": "redis.pcall('get', 'k')",
}
CATCHERS = [
    "select(2, pcall(fail))",
    "select(2, xpcall(fail, function(problem) return problem end))",
    "select(2, coroutine.resume(coroutine.create(fail)))",
    "select(2, pcall(coroutine.wrap(fail)))",
    "select(2, pcall(string.gsub, 'a', 'a', fail))",
    "select(2, pcall(function() return setmetatable({}, {__index = fail}).a end))",
]


@pytest.mark.parametrize("helper", HELPERS)
@pytest.mark.parametrize("fault", [lambda *_: 1 / 0, lambda *_: object()], ids=["raises", "returns an object"])
def test_a_failure_in_python_reaches_a_script_as_a_string(monkeypatch, helper, fault):
    monkeypatch.setattr(f"{sandbox.__name__}.{helper}", fault)
    box = sandbox.Sandbox(2**24)
    for catcher in CATCHERS:
        text = f"local function fail() return {HELPERS[helper]} end return type(({catcher}))"
        assert box._start(1, text.encode(), b"", 2, True, box._table(), box._table()) == (b"d", b"$6\r\nstring\r\n")


async def test_struct_refuses_positions_and_sizes_that_are_no_numbers(process):
    calls = ["'d', '12345678', 0/0", "'dc0d', struct.pack('d', 0/0) .. '12345678'", "'bc0', '\\255abc'"]
    texts = [f"error(select(2, pcall(struct.unpack, {each})), 0)" for each in calls]
    for result in await results(*[Caller(process, text) for text in texts]):
        assert "(data string too short)" in result


def test_lua_can_not_use_a_python_object():
    lua = sandbox.new_lua(2**24)
    assert lua.execute(b"return python, package.loaded.python") == (None, None)
    for use in (b"return it.__class__", b"it.args = 1"):
        with pytest.raises(AttributeError, match="no access"):
            lua.execute(b"local it = ... " + use, ValueError())


@pytest.mark.full
@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("while true do end", "more than 250 ms"),
        ("string.find(string.rep('a', 5000), string.rep('a-', 60) .. 'b')", "more than 250 ms"),
        ("local s = ('x'):rep(1e6) return s" + " .. s" * 100, "too much memory"),
    ],
    ids=["loop", "pattern", "memory"],
)
async def test_a_harmful_script_fails_alone(process, text, why):
    harmless = f"return {GET} .. {GET}"
    before, harmful, after = await results(*[Caller(process, each) for each in (harmless, text, harmless)])
    assert (before, after) == ("kk", "kk")
    assert why in harmful


@pytest.mark.full
async def test_a_script_catches_no_memory_error_that_others_cause(process):
    text = f"""local s = ('x'):rep(1000):rep(1000)
        local is_ok, large = pcall(function() return ARGV[1]{".. s" * 12} end) {GET} return tostring(is_ok)"""
    callers = [Caller(process, text, b"%d" % number) for number in range(7)]
    assert await results(*callers) == ["true"] * 7


@pytest.mark.full
@pytest.mark.parametrize("step", ["", GET])
async def test_a_kill_ends_the_runaway_script_and_spares_the_others(process, step):
    await results(Caller(process, "return 1"))
    descriptors = len(os.listdir("/dev/fd"))
    callers = [Caller(process, f"while true do {step} end"), Caller(process, f"return {GET}")]
    await asyncio.sleep(0)
    assert process.stop()
    runaway, harmless = await results(*callers)
    assert "SCRIPT KILL" in runaway
    assert harmless == "k"
    assert len(os.listdir("/dev/fd")) <= descriptors


async def test_an_interpreter_that_hangs_is_given_up_and_the_next_script_runs(process, monkeypatch):
    assert await results(Caller(process, "return 1")) == [":1"]
    os.kill(process._process.get_pid(), signal.SIGSTOP)
    monkeypatch.setattr(interpreter, "SCRIPT_SILENT_S", 0.1)
    process._watchdog.cancel()
    process._watchdog = None
    assert "did not go on" in (await results(Caller(process, "return 1")))[0]
    monkeypatch.undo()
    assert await results(Caller(process, "return 1")) == [":1"]
