"""The rules of log and history, on seeded random conversations."""

import json
import subprocess
from hashlib import sha256
from pathlib import Path
from random import Random

import pytest

import riverbus
from riverbus.contrib.ai.history import history_of, index_of, without_empty
from riverbus.contrib.ai.log import Log
from riverbus.contrib.ai.marks import marks_to_await, newest_save_in
from tests.ai.chats import said

IN_JAVASCRIPT = """
import { json } from 'node:stream/consumers'
import { marksToAwait, newestSaveIn } from './ai-server/marks.js'
import { historyOf } from './conversation-history.js'
import { Log } from './conversation-log.js'
console.log(JSON.stringify((await json(process.stdin)).map(([stored, entries]) => {
  const log = new Log(entries)
  const turns = log.turnsSince(log.saved)
  const history = historyOf(stored, turns, ({ id }) => log.answers.get(id)?.message)
  const save = { before: stored, written: history }
  const marks = [undefined, stored, history.slice(1)].map((after) => marksToAwait(log, { ...save, after }))
  return [log.saved, log.claimant('t0', 'c'), turns, history, marks, newestSaveIn(log, stored)]
})))
"""


def in_python(stored, entries):
    log = Log(entries)
    turns = log.turns_since(log.saved)
    history = history_of(stored, turns, lambda turn: log.answers.get(turn["id"], {}).get("message"))
    marks = [marks_to_await(log, stored, history, after) for after in (None, stored, history[1:])]
    return [log.saved, log.claimant("t0", "c"), turns, history, marks, newest_save_in(log, stored)]


def any_entry(random):
    """Returns an entry of any kind. There are few ids, so that they collide."""

    def name(prefix):
        return f"{prefix}{random.randrange(6)}"

    def message():
        whole = said(name("m"), random.choice(["user", "assistant"]), name("text"))
        whole["parts"] += random.choice([[], [{"type": "tool-é", "toolCallId": name("é"), "state": name("state")}]])
        return whole if random.random() < 0.8 else whole | {"parts": []}

    optional = {
        "after": random.choice([None, name("m")]),
        "continues": random.choice([None, name("t")]),
        "drops": name("m"),
        "replaces": name("t"),
        "earlier": [message()],
    }
    version = {"attempt": random.randrange(3), "results": random.randrange(3)}
    marks = [sha256(f"id\n{name('m')}".encode()).hexdigest()[:16]]
    kinds = [
        {"id": name("t"), "question": message(), **dict(random.sample(list(optional.items()), random.randrange(4)))},
        {"type": "answer", "turn": name("t"), "message": message(), **version},
        {"type": "claim", "turn": name("t"), "toolCallId": "c", "page": name("p")},
        {"type": "save-start", "save": name("s"), "time": random.randrange(5) * 300_000},
        {"type": "save-end", "save": name("s"), "failed": random.random() < 0.2},
        {"type": "save-end", "save": name("s"), "failed": True, "marks": marks},
        random.choice([{"type": "save-confirmed", "save": name("s")}, {"type": "deleted", "marks": marks}]),
        random.choice([None, 1, [], {"id": "t0"}, {"type": "answer"}, {"id": "a/b", "question": message()}]),
    ]
    return random.choices(kinds, [3, 4, 1, 2, 2, 2, 2, 1])[0]


@pytest.mark.needs("node")
def test_python_and_javascript_read_a_log_alike():
    cases = [([said("m0"), said("m1")], [any_entry(random) for _ in range(30)]) for random in map(Random, range(500))]
    command = ["node", "--input-type=module", "--eval", IN_JAVASCRIPT]
    printed = subprocess.check_output(command, input=json.dumps(cases), text=True, cwd=Path(riverbus.__path__[0], "js"))
    for seed, (case, expected) in enumerate(zip(cases, json.loads(printed), strict=True)):
        assert in_python(*case) == expected, f"seed {seed}"


def next_turn(random, name, history):
    """Returns a turn that `ask` would record, with its answer, and the history after it."""
    turn = {"id": name, "question": said(f"{name}?")}
    if without_empty(history) and random.random() < 0.4:
        dropped = random.choice(without_empty(history))
        turn["drops"] = dropped["id"]
        history = history[: index_of(history, dropped["id"])]
        if dropped["role"] == "user" and random.random() < 0.5:
            turn["question"] = said(dropped["id"], text=name)
    answers = [it for it in history if it["role"] == "assistant" and (it["parts"] or it is history[-1])]
    if answers and random.random() < 0.3:
        turn["question"] = random.choice(answers)
        if "drops" in turn:
            history = history[: history.index(turn["question"]) + 1]
        turn["answer"] = said(turn["question"]["id"], "assistant", name)
        history = [turn["answer"] if it is turn["question"] else it for it in history]
    else:
        turn["answer"] = said(f"{name}!", "assistant") | ({"parts": []} if random.random() < 0.3 else {})
        history = [*history, turn["question"], turn["answer"]]
    before = without_empty(history[: index_of(history, turn["question"]["id"])])
    return turn | {"after": before[-1]["id"] if before else None}, history


def test_turns_give_one_history_however_many_of_them_the_database_has():
    for seed in range(2000):
        random, turns = Random(seed), []
        states = [[said("q"), said("a", "assistant"), said("r"), said("b", "assistant")]]
        for number in range(2 + seed % 7):
            turn, history = next_turn(random, f"t{number}", states[-1])
            turns.append(turn)
            states.append(history)
        for stored, database in enumerate(states):
            for saved in range(stored + 1):
                replayed = history_of(without_empty(database), turns[saved:], lambda turn: turn["answer"])
                assert without_empty(replayed) == without_empty(states[-1]), f"{seed=} {saved=} {stored=}"
