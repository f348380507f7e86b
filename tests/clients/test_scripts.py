"""Scripts in Lua on three nodes and on redis-server: the same replies, byte for byte. And those that mean harm."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from hashlib import sha1

import pytest

from riverbus.conformance.redis.server import Wire
from tests.kit.cluster import Cluster

# One in a line. Each gets the key `{s}k`, which is "v", the key `{s}n`, and the arguments 1 and b.
SCRIPTS = r"""
return 1
return {1, 2.9, -2.9, 'a', true, false, {'b', {}}, nil, 5}
return nil
return false
return true
return 3.99
return ''
return {KEYS[1], KEYS[2], KEYS[3] == nil, ARGV[1], ARGV[2], #KEYS, #ARGV}
return {ok = 'FINE'}
return {err = 'MINE is wrong'}
return redis.status_reply('FINE')
return redis.error_reply('MINE is wrong')
return redis.error_reply('wrong')
return redis.error_reply('-MINE is wrong')
return redis.call('get', KEYS[1])
return redis.call('GET', KEYS[2])
return redis.call('get', KEYS[2]) == false
return redis.call('set', KEYS[2], 1.5) and redis.call('get', KEYS[2])
return redis.call('set', KEYS[2], 10) and redis.call('get', KEYS[2])
return redis.call('set', KEYS[2], 'x', 'NX')
return type(redis.call('set', KEYS[2], 'x'))
return redis.call('set', KEYS[2], 'x').ok
return redis.call('del', KEYS[2])
return redis.call('strlen', KEYS[1]) + 1
return redis.call('ping')
return redis.call('echo', 'a')
return redis.call('exists', KEYS[1], KEYS[1], KEYS[2])
return redis.call('pexpire', KEYS[1], 100000) and redis.call('pttl', KEYS[1]) > 99000
return redis.call('persist', KEYS[1])
return redis.call('publish', 'nobody', 'x')
return redis.call('xadd', KEYS[2], '5-1', 'f', 'v')
return redis.call('xrange', KEYS[2], '-', '+')
return redis.call('xlen', KEYS[2])
return redis.call('type', KEYS[2]).ok
return redis.call('get', KEYS[2])
return redis.pcall('get', KEYS[2])
return redis.pcall('get', KEYS[2]).err
return select(2, pcall(redis.call, 'get', KEYS[2])).err
return redis.call('del', KEYS[2])
return redis.call('zadd', KEYS[2], 1.5, 'a', 1700000000000 * 0x1000 + 7, 'b', 1 / 0, 'c', -1 / 0, 1024)
return redis.call('zrangebyscore', KEYS[2], 0, 1 / 0, 'withscores')
redis.setresp(3) return redis.call('zrange', KEYS[2], 0, -1, 'withscores')
redis.setresp(3) return {redis.call('zscore', KEYS[2], 'a').double * 2, redis.call('zscore', KEYS[2], 'c')}
return {redis.call('zpopmin', KEYS[2]), redis.call('zpopmax', KEYS[2], 2), redis.call('del', KEYS[2])}
return {redis.call('hset', KEYS[2], 'f', 1), redis.call('hmget', KEYS[2], 'g', 'f'), redis.call('hgetall', KEYS[2])}
return {redis.call('hincrby', KEYS[2], 'f', -2 ^ 53), redis.call('hincrby', KEYS[2], 'f', '4611686018427387905')}
redis.setresp(3) return {redis.call('hgetall', KEYS[2]), redis.call('del', KEYS[2])}
redis.setresp(3) return {redis.call('sadd', KEYS[2], 'a'), redis.call('smembers', KEYS[2]), redis.call('spop', KEYS[2])}
return {redis.call('lpop', KEYS[2]), redis.call('lpop', KEYS[2], 2), redis.call('rpoplpush', KEYS[2], KEYS[2])}
local ids = {} for id = 1, 7000 do ids[id] = id end return redis.call('rpush', KEYS[2], unpack(ids))
return {#redis.call('lrange', KEYS[2], 0, -1), redis.call('del', KEYS[2])}
for _ = 1, 9000 do redis.call('incr', KEYS[2]) end return redis.call('getdel', KEYS[2])
return redis.call()
return redis.pcall()
return redis.call({})
return redis.call('nosuch', 'a')
return redis.pcall('nosuch', 'a')
return redis.call('get')
return redis.call('subscribe', 'a')
return redis.call('multi')
return redis.call('eval', 'return 1', 0)
return redis.call('set', KEYS[1], 'v', 'EX', 'x')
return redis.sha1hex('')
return redis.sha1hex(5)
return {redis.LOG_DEBUG, redis.LOG_WARNING}
redis.log(redis.LOG_NOTICE, 'said') return 1
redis.setresp(3) return redis.call('get', KEYS[2])
redis.setresp(3) return {redis.call('get', KEYS[2]) == nil}
redis.setresp(3) return true
redis.setresp(3) return false
redis.setresp(3) return {double = 1.5}
redis.setresp(3) return {map = {a = 1}}
redis.setresp(3) return {set = {a = true}}
redis.setresp(3) return {big_number = '12345678901234567890'}
return {double = 3.25}
return {map = {a = 'b'}}
error('no')
error({err = 'MINE no'})
error({err = 5})
return nosuch
x = 1
return {
return 'a' .. nil
return _G.nosuch
return KEYS[1]:upper()
return string.format('%05d|%s|%q', 42, 'a', 'b')
return tostring(1e15) .. tostring(0.1) .. tostring(2^53)
return {string.find('hello world', 'o w'), (string.gsub('aaa', 'a', 'b', 2))}
return table.concat({1, 2, 3}, ',')
return {unpack({1, 2, 3})}
return tonumber('0x10') + tonumber('7', 8)
return math.floor(2.5) + math.max(1, 9)
return type(io)
return os.time()
return coroutine.wrap(function() coroutine.yield(5) end)()
return {pcall(function() error('a') end)}
local t = {} for i = 1, 10 do t[#t + 1] = i * i end return t
return cjson.encode({1, 2, {a = 'x'}})
return cjson.encode({})
return cjson.encode('/"\\\n\1é')
return cjson.encode({1.5, 1e20, 100, -0.25, true, cjson.null})
return cjson.encode({[3] = 'x'})
return cjson.decode('{"a": [1, 2.5, "x\\u00e9\\ud83d\\ude00\\n"], "b": null}').a
return cjson.decode('{"a": null}').a == cjson.null
return cjson.decode('[true, false, 12]')
return cjson.decode(ARGV[1])
return {pcall(cjson.decode, '{')}
return #cjson.decode('[]')
return cjson.decode('"a\tb\nc\1\127"')
return {pcall(cjson.decode, ('['):rep(1001))}
return {pcall(cjson.encode, {[true] = 1})}
local t = {} t[1] = t return {pcall(cjson.encode, t)}
return {cjson._NAME, cjson.encode_max_depth(), cjson.encode_keep_buffer(), cjson.encode_sparse_array()}
local js = cjson.new() js.encode_sparse_array(true) return {js.encode({[50] = 1}), pcall(cjson.encode, {[50] = 1})}
local json = cjson.new() json.encode_number_precision(3) return json.encode(math.pi)
local json = cjson.new() json.encode_invalid_numbers('on') return json.encode({1/0, -1/0, 0/0})
local json = cjson.new() json.encode_invalid_numbers('null') return json.encode({1/0})
local json = cjson.new() json.decode_max_depth(1) return {pcall(json.decode, '[[]]')}
return (pcall(cjson.encode_number_precision, 15))
math.randomseed(0) return {math.random(1e9), tostring(math.random()), math.random(-5, 50), math.random('7')}
math.randomseed(-7.9) return math.random(1e9)
math.randomseed(1797701885933) return math.random(1e9)
math.random(0)
math.random(3, 2)
math.random(1, 2, 3)
math.random('x')
return {redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL, type(gcinfo())}
return redis.acl_check_cmd('set', KEYS[1], 1) and redis.call('get', KEYS[1])
return redis.acl_check_cmd()
return redis.acl_check_cmd({})
return redis.acl_check_cmd('nosuch')
return {bit.band(0xFF, 0x3C, 7), bit.bor(1, 2, 2^31), bit.bxor(-1, 5), bit.bnot(0), bit.tobit(2^32 + 5)}
return {bit.lshift(1, 31), bit.lshift(3, 33), bit.rshift(-1, 28), bit.arshift(-256, 4), bit.rol(0x12345678, 12)}
return {bit.ror(0x12345678, 12), bit.bswap(0x12345678), bit.tohex(-1), bit.tohex(0xABCDEF, 4), bit.tohex(255, -4)}
return bit.band('x', 1)
return struct.pack('bBhHlLiI', -1, 255, -2, 65535, -3, 5, -4, 7)
return struct.pack('>hHi3I8', -2, 258, -70000, 2^40)
return struct.pack('<fd>fd', 1.5, -0.1, 2^-149, 1e300)
return struct.pack('c3c0sx', 'abcdef', 'long', 'zero')
return struct.pack('!4bi!b!8d', 1, 2, 3, 4)
return {struct.unpack('bBhHlLiI', struct.pack('bBhHlLiI', -1, 255, -2, 65535, -3, 5, -4, 7))}
return {struct.unpack('>i3Bc0s', '\255\0\1\3abcrest\0more')}
return {struct.unpack('>I2', 'xyzab', 4)}
return tostring(struct.unpack('<d', struct.pack('<d', -0.1))) .. tostring(struct.unpack('f', struct.pack('f', 0.1)))
return {struct.size('!8bd'), struct.size('i4h')}
return struct.unpack('i', 'ab')
return struct.pack('i', 'x')
return struct.pack('q', 1)
return cmsgpack.pack({1, 127, 128, 255, 256, 65535, 65536, 2^32, 2^53, -1, -32, -33, -128, -129, -32769, -2^31 - 1})
return cmsgpack.pack(1.5, -0.1, 1e300, 'a', ('x'):rep(40), ('x'):rep(300), true, false, nil)
return cmsgpack.pack({a = {1, {}, {b = false}}})
return cmsgpack.pack({[3] = 'x'})
return cmsgpack.pack()
return {cmsgpack.unpack(cmsgpack.pack({1, -5, 'two', {x = 1.5}, true}, 3, -2^40))}
return cjson.encode({cmsgpack.unpack(cmsgpack.pack({a = {1.5, 1e300, 2^40, -300}}))})
return {cmsgpack.unpack_one(cmsgpack.pack(1, 2, 3), 1)}
return {cmsgpack.unpack_limit(cmsgpack.pack(1, 2, 3), 2, 0)}
return cmsgpack.unpack('\146\1')
return cmsgpack.unpack('\193')
return {cmsgpack.unpack('')}
return select('#', pcall(function() end))
return setmetatable({1}, {__index = function() return 'made' end})
return cjson.encode(setmetatable({[3] = 1}, {__index = function() return 'made' end}))
string.len = nil
rawset(_G, 'x', 1)
setmetatable(_G, nil)
return {redis.pcall('set', KEYS[2], 2^53 + 2).ok, redis.call('getdel', KEYS[2])}
return {2^63, -2^63, 0/0}
return {verbatim_string = {format = 'md', string = 'a'}}
return {ok = 'a\r\nb'}
return redis.error_reply('')
return redis.status_reply(1)
redis.setresp(4)
redis.log(9, 'said')
redis.sha1hex()
local t = {} for i = 1, 9 do t[('k'):rep(40) .. i] = i end return cjson.encode(t)
"""
SHEBANGS = [
    f"#!{line}\nlocal said = redis.call('{command}', KEYS[1]{more}) return said"
    for line in ("lua", "lua flags=no-writes", "lua flags=no", "js", "lua name=x")
    for command, more in (("get", ""), ("set", ", 1"))
]
# Errors of our own: the two say the same in other words.
OTHER_WORDS = {
    "return redis.call('nosuch', 'a')",
    "return redis.pcall('nosuch', 'a')",
}


def _setup(wire: Wire) -> None:
    wire.ask(b"DEL", b"{s}k", b"{s}n")
    wire.ask(b"SET", b"{s}k", b"v")


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.needs("redis-server")
def test_scripts_return_what_they_do_on_redis(cluster: Cluster, redis_url: str, protocol: int) -> None:
    wires = Wire(cluster.nodes[1].resp_port), Wire(int(redis_url.rpartition(":")[2]))
    for wire in wires:
        wire.ask(b"HELLO", b"%d" % protocol)
        _setup(wire)
    differences = []
    for line in [*filter(None, SCRIPTS.splitlines()), *SHEBANGS]:
        ours, theirs = (wire.ask(b"EVAL", line.encode(), b"2", b"{s}k", b"{s}n", b"1", b"b") for wire in wires)
        is_same = ours[0] == theirs[0] if line in OTHER_WORDS else ours == theirs
        if not is_same:
            differences.append(f"{line}\n    ours   {ours}\n    theirs {theirs}")
    for wire in wires:
        wire.close()
    assert not differences, "\n".join(differences)


@pytest.fixture
def wire(cluster: Cluster) -> Iterator[Wire]:
    wire = Wire(cluster.nodes[1].resp_port)
    wire.ask(b"DEL", b"harm")
    yield wire
    wire.close()


@pytest.fixture
def redis_wire(redis_url):
    with closing(Wire(int(redis_url.rpartition(":")[2]))) as wire:
        yield wire


@pytest.fixture
def both(wire, redis_wire):
    """Sends a command to a node and to redis-server, and returns the reply, which must be the same."""

    def ask(*command):
        reply = wire.ask(*command)
        assert reply == redis_wire.ask(*command), command
        return reply

    return ask


@pytest.mark.needs("redis-server")
def test_cjson_takes_and_refuses_the_same_texts_as_on_redis(wire, redis_wire):
    script = b"""local json = cjson.new()
        json.encode_invalid_numbers(true) json.decode_invalid_numbers(ARGV[2])
        local is_taken, value = pcall(json.decode, ARGV[1])
        return is_taken and json.encode(value) or value"""
    pieces = (
        rb'{ } [ ] , : " "a" \ \n \u00e9 \u0000 \u12 \ud83d \ude00 0 1 23 - + . e E p 0x F inf Infinity NaN'.split()
    )
    pieces += [b"true", b"false", b"null", b" ", b"\t", b"\n", b"\0", b"\x7f", b"\xff"]
    chance = random.Random(1)

    def random_command():
        inner = b"".join(chance.choices(pieces, k=chance.randrange(5)))
        text = chance.choice([b"%b", b'"%b"', b"[%b]", b"[1%b]", b'{"a":%b}', b"{%b:1}"]) % inner
        return [b"EVAL", script, b"0", text, chance.choice([b"on", b"off"])]

    for _ in range(30):
        pipeline = [random_command() for _ in range(100)]
        wire.send(pipeline)
        redis_wire.send(pipeline)
        for command in pipeline:
            assert wire.read() == redis_wire.read(), command


@pytest.mark.needs("redis-server")
def test_acl_check_cmd_answers_as_on_redis(both):
    both(*b"ACL SETUSER checker on >secret ~mine* %R~read* &news +@all -del -client|list".split())
    both(b"AUTH", b"checker", b"secret")
    allowed = b"set mine 1,SET mine,get read,publish news x,multi,client id,subscribe news,echo a"
    denied = b"set read 1,set other,mget mine other,del mine,publish other x,client list,xadd other * f v"
    for commands, answer in ((allowed, b"true"), (denied, b"false")):
        for command in commands.split(b","):
            script = b"return tostring(redis.acl_check_cmd(unpack(ARGV)))"
            assert both(b"EVAL_RO", script, b"0", *command.split()) == ("$", answer)
    both(b"AUTH", b"default", b"any")
    both(b"ACL", b"DELUSER", b"checker")


@pytest.mark.full
def test_a_script_inherits_no_seed_and_no_settings(cluster):
    script = b"""local found = cjson.encode({math.random(), math.random()})
        math.randomseed(1) cjson.encode_max_depth(1) cjson.encode_number_precision(1)
        return found"""
    found = set()
    for node in cluster.nodes:
        with closing(Wire(node.resp_port)) as wire:
            found.update(wire.ask(b"EVAL", script, b"0") for _ in range(3))
            assert wire.ask(b"EVAL", b"return cjson.encode({{1.25}})", b"0") == ("$", b"[[1.25]]")
    assert len(found) == 3 * len(cluster.nodes)


ENDLESS = {
    "a loop": "redis.call('set', KEYS[1], 1) while true do end",
    "a loop that catches what ends it": "while true do pcall(function() while true do end end) end",
    "commands without end": "while true do redis.pcall('ping') end",
    "a pattern that takes for ever": "return string.find(string.rep('a', 5000), string.rep('a-', 60) .. 'b')",
}
HARMFUL = ENDLESS | {
    "a text without end": "local s = 'x' while true do s = s .. s end",
    "a table without end": "local t = {} while true do t[#t + 1] = {} end",
    "a huge text at once": "local s = ('x'):rep(1e6) return s" + " .. s" * 100,
    "a huge repetition": "return #string.rep('0123456789', 1e9)",
}


@pytest.mark.parametrize("harm", HARMFUL)
@pytest.mark.full
def test_harmful_scripts_end_and_leave_nothing(cluster: Cluster, harm: str, is_long) -> None:
    """The long form waits for the limit on time. It also bounds another client's wait, so it needs a quiet machine."""
    wire, other = (Wire(cluster.nodes[1].resp_port, timeout_s=120) for _ in range(2))
    wire.ask(b"DEL", b"harm")
    wire.send([[b"EVAL", f"redis.call('set', KEYS[1], 1) {HARMFUL[harm]}".encode(), b"1", b"harm"]])
    longest = 0.0
    end = time.monotonic() + 0.25
    while (before := time.monotonic()) < end:
        assert other.ask(b"PING") == ("+", b"PONG")
        longest = max(longest, time.monotonic() - before)
    if harm in ENDLESS and not is_long:
        assert other.ask(b"SCRIPT", b"KILL") == ("+", b"OK")
    kind, text = wire.read()
    assert kind == "-", text
    assert b"Nothing of it was carried out" in text
    assert wire.ask(b"EXISTS", b"harm") == (":", b"0"), "nothing of it was carried out"
    assert wire.ask(b"EVAL", b"return 5", b"0") == (":", b"5")
    wire.close()
    other.close()
    if is_long:
        assert longest < 0.125


@pytest.mark.full
@pytest.mark.parametrize("harm", ENDLESS)
def test_other_clients_are_answered_while_a_script_runs(cluster: Cluster, wire: Wire, harm: str) -> None:
    """SCRIPT KILL finds the script still running after the PINGs. If it has ended by itself, the test tries again."""
    with closing(Wire(cluster.nodes[1].resp_port)) as other:
        for _ in range(50):
            wire.send([[b"EVAL", ENDLESS[harm].encode(), b"1", b"harm"]])
            for _ in range(10):
                assert other.ask(b"PING") == ("+", b"PONG")
            other.ask(b"SCRIPT", b"KILL")
            if b"SCRIPT KILL" in wire.read()[1]:
                return
    pytest.fail("the other client was answered only after the script had ended")


@pytest.mark.parametrize("problem", ["{}", "function() end", "true"])
def test_an_error_that_is_no_text_is_an_error_of_the_script(wire: Wire, problem: str) -> None:
    kind, text = wire.ask(b"EVAL", b"error({err = %b})" % problem.encode(), b"0")
    assert kind == "-"
    assert text.startswith(b"ERR table: ")


def test_a_script_reaches_nothing_of_the_machine(wire: Wire) -> None:
    walk = b"""
    local seen, found = {}, {}
    local function look(value, path, depth)
      if type(value) == 'userdata' and value ~= cjson.null then found[#found + 1] = path end
      if type(value) ~= 'table' or seen[value] or depth > 6 then return end
      seen[value] = true
      for key, item in pairs(value) do
        look(key, path, depth + 1)
        look(item, path .. '.' .. tostring(key), depth + 1)
      end
      look(getmetatable(value), path .. '!', depth + 1)
    end
    for _, name in ipairs({'string', 'table', 'math', 'redis', 'cjson', 'coroutine'}) do look(_G[name], name, 1) end
    for _, name in ipairs({'io', 'debug', 'package', 'python', 'require', 'module', 'load', 'loadfile',
                           'dofile', 'getfenv', 'setfenv', 'newproxy', 'os'}) do
      if pcall(function() return _G[name] end) then found[#found + 1] = name end
    end
    if string.dump or ('').dump then found[#found + 1] = 'dump' end
    return found
    """
    assert wire.ask(b"EVAL", walk, b"0") == ("*", [])
    assert wire.ask(b"EVAL", b"\x1bLua", b"0")[0] == "-"


def test_what_a_script_changes_in_its_libraries_is_gone_after_it(wire: Wire) -> None:
    wire.ask(b"EVAL", b"string.len = nil redis.call = nil table.insert(KEYS, 'a') rawset(_G, 'left', 1) return 1", b"0")
    assert wire.ask(b"EVAL", b"return {string.len('ab'), type(redis.call), #KEYS}", b"0") == (
        "*",
        [(":", b"2"), ("$", b"function"), (":", b"0")],
    )
    assert wire.ask(b"EVAL", b"return left", b"0")[0] == "-"


def test_scripts_of_all_nodes_count_together(cluster: Cluster) -> None:
    """Each reads a number and writes the next one: none is lost, and none is counted twice."""
    script = b"local n = tonumber(redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n"
    wires = [Wire(node.resp_port) for node in cluster.nodes for _ in range(3)]
    wires[0].ask(b"DEL", b"counted")
    counted = []
    for _ in range(15):
        for wire in wires:
            wire.send([[b"EVAL", script, b"1", b"counted"]])
        counted += [wire.read() for wire in wires]
    assert sorted(counted, key=lambda reply: int(reply[1])) == [(":", b"%d" % n) for n in range(1, len(counted) + 1)]
    for wire in wires:
        wire.close()


@pytest.mark.full
def test_neither_scripts_nor_writers_starve_at_a_busy_stream(cluster):
    """Every node has a client of scripts, and one that writes without pause until all scripts are done."""
    script = b"""local length = redis.call('xlen', KEYS[1])
        return {length, redis.call('xadd', KEYS[1], '*', 'by', 'script')}"""

    def run_scripts(node):
        with closing(Wire(node.resp_port)) as wire:
            return [wire.ask(b"EVAL", script, b"1", b"busy") for _ in range(30)]

    def write(node):
        with closing(Wire(node.resp_port)) as wire:
            for rounds in range(10_000):
                if all(each.done() for each in scripts):
                    return rounds
                wire.send([[b"XADD", b"busy", b"*", b"by", b"client"], [b"PUBLISH", b"busy", b"news"]])
                assert (wire.read()[0], wire.read()[0]) == ("$", ":")
        pytest.fail("the scripts have starved")

    with closing(Wire(cluster.nodes[0].resp_port)) as wire, ThreadPoolExecutor(6) as pool:
        wire.ask(b"XADD", b"busy", b"*", b"by", b"client")
        scripts = [pool.submit(run_scripts, node) for node in cluster.nodes]
        assert min(pool.map(write, cluster.nodes)) > 1
        ids = [entry[1][0] for entry in wire.ask(b"XRANGE", b"busy", b"-", b"+")[1]]
    for kind, reply in (reply for each in scripts for reply in each.result()):
        assert kind == "*", reply
        assert ids[int(reply[0][1])] == reply[1]


def test_a_script_that_was_loaded_at_one_node_runs_at_another(cluster: Cluster) -> None:
    script = b"return ARGV[1]"
    first, second = Wire(cluster.nodes[1].resp_port), Wire(cluster.nodes[2].resp_port)
    digest = first.ask(b"SCRIPT", b"LOAD", script)[1]
    assert digest == sha1(script).hexdigest().encode()
    assert second.ask(b"EVALSHA", digest, b"0", b"x") == ("$", b"x")
    assert first.ask(b"SCRIPT", b"LOAD", b"return {")[0] == "-"
    first.close()
    second.close()
