"""The loads of command_sweep.py, and the connection that sends them.

A load is a few commands with semicolons between them. `#` stands for a key's number, VALUE for a string of the chosen
size, and DUMPED for the DUMP of a hash.
"""

from __future__ import annotations

import shlex
import socket
import time
from collections.abc import Sequence

import hiredis

from benchmarks.costs import process_seconds
from benchmarks.harness import BenchmarkError

DEPTH = 100  # repetitions of a load in one pipeline
_TIMEOUT_S = 60
_SETTLE_S = 0.002


def _loads(text: str) -> tuple[str, ...]:
    return tuple(load.strip() for line in text.strip().splitlines() for load in line.split("|"))


_FILL = _loads("""
    SET s:# VALUE EX 9000 | SET n:# 1 | HSET h:# a 1 b 2 c 3 d VALUE | RPUSH l:# a b c VALUE | SADD e:# a b c d
    ZADD z:# 1 a 2 b 3 c 4 d | XADD x:# 1-1 f v | XADD x:# 1-2 f VALUE | XGROUP CREATE x:# g 0 | PFADD p:# a b
""")
LOADS = _loads("""
    PING | ECHO a | TIME | SELECT 0 | CLIENT SETNAME a | PUBSUB NUMSUB c:# | PUBLISH c:# VALUE | SPUBLISH c:# VALUE
    GET s:# | MGET s:# n:# | EXISTS s:# | TYPE s:# | STRLEN s:# | PTTL s:# | GETRANGE s:# 0 9 | MEMORY USAGE h:#
    OBJECT ENCODING h:# | DUMP h:# | SCAN 0 COUNT 10 | DBSIZE
    SET t:# VALUE | SET t:# VALUE EX 9000 | SET s:# a NX PX 9000 | SET t:# VALUE GET | MSET t:# a u:# b | INCR n:#
    GETEX s:# EX 9000 | EXPIRE s:# 9000 | SET d:# a; DEL d:# | SET d:# a; GETDEL d:# | SET d:# a; RENAME d:# r:#
    RESTORE r:# 0 DUMPED REPLACE
    HGET h:# a | HMGET h:# a b | HGETALL h:# | HLEN h:# | HSCAN h:# 0 | HSET h:# a 1 | HINCRBY h:# b 1
    HSET h:# e 1; HDEL h:# e
    LLEN l:# | LRANGE l:# 0 -1 | RPUSH l:# VALUE; LPOP l:# | LPUSH l:# e; LTRIM l:# 0 3 | LMOVE l:# l:# LEFT RIGHT
    RPUSH b:# VALUE; BLPOP b:# 1
    SISMEMBER e:# a | SMEMBERS e:# | SCARD e:# | SADD e:# e; SREM e:# e
    ZSCORE z:# a | ZCARD z:# | ZRANGE z:# 0 -1 WITHSCORES | ZRANGEBYSCORE z:# 0 9 LIMIT 0 2 | ZINCRBY z:# 1 a
    ZADD z:# -1 e; ZREMRANGEBYSCORE z:# -1 -1 | PFADD p:# c | PFCOUNT p:# | SETBIT m:# 7 1
    XLEN x:# | XRANGE x:# - + | XREVRANGE x:# + - COUNT 1 | XREAD STREAMS x:# 0 | XPENDING x:# g | XINFO GROUPS x:#
    XAUTOCLAIM x:# g c 9000 0 | XADD y:# MAXLEN ~ 100 * f VALUE
    MULTI; INCR n:#; EXPIRE n:# 9000; EXEC | MULTI; HGETALL h:#; PTTL h:#; EXEC
    MULTI; HSET d:# a 1; RENAMENX d:# w:#; UNLINK w:#; EXEC | EVAL 'return redis.call("GET", KEYS[1])' 1 s:#
    SET t:# VALUE; GET s:# | INCR n:#; PTTL n:# | GET s:#; PING | GET s:#; EXPIRE s:# 9000
    HSET h:# a 1; PUBLISH c:# a | HGETALL h:#; XLEN x:# | HLEN h:#; MEMORY USAGE h:#
    GET s:#; SET t:# a; PUBLISH c:# a; HGET h:# a
""")


class Sweeper:
    """Fills a server with keys, and then measures the CPU time that the processes `pids` spend on each load."""

    def __init__(self, connection: socket.socket, pids: Sequence[int], keys: int, value_bytes: int) -> None:
        connection.settimeout(_TIMEOUT_S)
        self._connection = connection
        self._pids = pids
        self._keys = keys
        self._reader = hiredis.Reader()
        self._fillers: dict[str, object] = {"VALUE": "v" * value_bytes}
        for load in _FILL:
            self.cpu_us(load)
        [self._fillers["DUMPED"]] = self._exchange(hiredis.pack_command(("DUMP", "h:0")), 1)

    def cpu_us(self, load: str) -> float:
        """Sends the load once for each key, and returns the CPU time of one repetition. Raises BenchmarkError."""
        commands = [shlex.split(each) for each in load.split(";")]
        packed = [b"".join(self._packed(words, key) for words in commands) for key in range(self._keys)]
        before = self._cpu_s()
        for at in range(0, self._keys, DEPTH):
            pipeline = packed[at : at + DEPTH]
            self._exchange(b"".join(pipeline), len(pipeline) * len(commands))
        return (self._cpu_s() - before) * 1e6 / self._keys

    def _cpu_s(self) -> float:
        time.sleep(_SETTLE_S)  # the kernel adds a thread's time when the thread stops running
        return sum(map(process_seconds, self._pids))

    def _packed(self, words: list[str], key: int) -> bytes:
        return hiredis.pack_command(tuple(self._fillers.get(word, word.replace("#", str(key))) for word in words))

    def _exchange(self, pipeline: bytes, count: int) -> list[object]:
        self._connection.sendall(pipeline)
        replies: list[object] = []
        while len(replies) < count:
            if (reply := self._reader.gets()) is False:
                if not (data := self._connection.recv(1 << 20)):
                    raise BenchmarkError("the server has closed the connection")
                self._reader.feed(data)
            elif errors := [it for it in (reply if type(reply) is list else [reply]) if isinstance(it, Exception)]:
                raise BenchmarkError(f"a command was refused: {errors[0]}")
            else:
                replies.append(reply)
        return replies
