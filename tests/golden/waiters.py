"""The frames with which nodes report their blocked clients to each other, from level 16 on."""

from riverbus.messages.peer import AskWaiters, Waiters

FRAMES = (
    AskWaiters(),
    Waiters(True, b"\x90"),
    # The key `k` has served a waiter. Two pops of a list have waited 200 and 50 ms, and a consumer of `g` 50 ms.
    Waiters(False, b"\x91\x93\xc4\x01k\xc3\x92\x93\xc4\x04list\xc3\x92\xcc\xc8\x32\x93\xc4\x01g\xc2\x91\x32"),
)
