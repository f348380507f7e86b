"""A `load` that returns older versions than `save` has written, as a replica or a cache does."""

import json
from random import Random

import pytest

from tests.ai.chats import STEP, Database, asking, calling, exchange, log_of, results_in, said, texts, with_output
from tests.ai.test_conversation import saying, text_of

pytestmark = pytest.mark.virtual_time
T1, T2, T3 = map(asking, ["t1", "t2", "t3"])
TWO_TURNS = ["t1?", "t1!", "t2?", "t2!"]
FORMS = {
    "unchanged": lambda messages: messages,
    "more fields": lambda messages: [json.loads(json.dumps(it, sort_keys=True)) | {"row": 1} for it in messages],
    "only text": lambda messages: [said(it["id"], it["role"], text_of(it)) for it in messages],
    "last four": lambda messages: messages[-4:],
    "own ids": lambda messages: [it | {"id": f"row{index}"} for index, it in enumerate(messages)],
}


class Replica(Database):
    """`messages` is the primary's version. `load` returns a later version only after `catch_up`."""

    def __init__(self, form=FORMS["unchanged"], before_load=lambda: None):
        super().__init__()
        self.versions = [[]]
        self.saves = 0
        self.form = form
        self.before_load = before_load

    def write(self, messages):
        self.messages = messages
        self.versions.append(messages)

    def catch_up(self, steps=1000):
        del self.versions[: min(steps, len(self.versions) - 1)]

    async def load(self):
        self.before_load()
        return self.versions[0]

    async def save(self, messages):
        self.saves += 1
        self.write(self.form(messages))


@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
@pytest.mark.parametrize("steps", range(4))
async def test_no_turn_is_lost_or_repeated_wherever_the_replica_is(bus, form, steps):
    chat = (replica := Replica(form)).chat(bus)
    for turn in T1, T2, T3:
        await exchange(chat, turn)
    replica.catch_up(steps)
    await exchange(chat, asking("t4"), lambda job: saying(" ".join(texts(job.messages)[-5:])))
    expected = [*TWO_TURNS, "t3?", "t3!", "t4?", "t2? t2! t3? t3! t4?"]
    assert texts(replica.messages) == texts(form(list(map(said, expected))))


async def test_waiting_for_the_replica_adds_no_saves_and_no_entries(bus):
    chat = (replica := Replica()).chat(bus)
    await exchange(chat, T1)
    log = await log_of(bus)
    for _ in range(3):
        await chat.sync()
        assert (await chat.open("/"))["saved"] is None
    assert (replica.saves, await log_of(bus)) == (1, log)
    replica.catch_up()
    for _ in range(3):
        assert (await chat.open("/"))["saved"] is not None
    assert (replica.saves, len(await log_of(bus))) == (1, len(log) + 1)


@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
@pytest.mark.parametrize("changed", [[], [said("t1?", text="Redacted")]], ids=["cleared", "edited"])
async def test_the_database_wins_once_load_has_returned_a_save(bus, form, changed):
    chat = (replica := Replica(form)).chat(bus)
    for turn in T1, T2:
        await exchange(chat, turn)
    replica.catch_up()
    await chat.messages()
    replica.write(changed)
    replica.catch_up()
    await exchange(chat, T3)
    assert texts(replica.messages) == [*texts(changed), "t3?", "t3!"]


async def test_without_lag_a_save_may_change_both_ids_and_text(bus):
    def form(messages):
        return [said(f"row{index}", it["role"], text_of(it).upper()) for index, it in enumerate(messages)]

    replica = Replica(form)
    replica.before_load = replica.catch_up
    for turn in T1, T2:
        await exchange(replica.chat(bus), turn)
    assert texts(await replica.chat(bus).messages()) == ["T1?", "T1!", "T2?", "T2!"]


async def test_an_earlier_write_of_the_app_is_not_taken_for_the_save(bus):
    replica = Replica()
    replica.before_load = lambda: replica.catch_up(int(replica.saves == 1 and len(replica.versions) == 3))
    replica.write([T1["question"]])
    for turn in T1, T2:
        await exchange(replica.chat(bus), turn)
    assert texts(replica.messages) == TWO_TURNS


async def test_a_failed_regeneration_is_saved_although_the_replica_looks_the_same(bus):
    chat = (replica := Replica()).chat(bus)
    await exchange(chat, T1, list)
    replica.catch_up()
    await exchange(chat, asking("t2", T1["question"]))
    await exchange(chat, asking("t3", T1["question"]), list)
    for _ in range(3):
        assert texts(replica.messages) == texts(await chat.messages()) == ["t1?"]
        replica.catch_up(1)


@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
@pytest.mark.parametrize("steps", range(3))
async def test_a_deleted_chat_does_not_come_back_from_the_replica(bus, form, steps):
    chat = (replica := Replica(form)).chat(bus)
    for turn in T1, T2:
        await exchange(chat, turn)
    replica.catch_up(steps)
    await chat.messages()
    for _ in range(2):
        await chat.delete()
    opened = await chat.open("/")
    assert replica.messages == opened["messages"] == []
    await exchange(chat, T3 | {"epoch": opened["epoch"]})
    for _ in range(6):
        assert texts(replica.messages) == texts(await chat.messages()) == ["t3?", "t3!"]
        replica.catch_up(1)


async def test_messages_that_load_always_returns_outlast_a_deletion(bus):
    example = [said("Example?"), said("Example!", "assistant")]
    replica = Replica(lambda messages: [*example, *messages[2:]])
    replica.before_load = replica.catch_up
    replica.write(example)
    await exchange(chat := replica.chat(bus), T1)
    await chat.delete()
    assert (await chat.open("/"))["messages"] == example


async def random_step(random, chat, name, history):
    """Asks, edits, regenerates, continues or deletes. Returns the history that must result."""
    action = random.choice(["ask", "ask", "edit", "output", "output", "delete"])
    if action == "delete":
        await chat.delete()
        return []
    question = said(f"{name}?", text=random.choice(["Again", name]))
    if action == "edit" and history:
        index = random.randrange(0, len(history), 2)
        history, question = history[:index], random.choice([history[index], question | {"id": history[index]["id"]}])
    elif action == "output" and history and "input-available" in results_in(history[-1]):
        history, question = history[:-1], with_output(history[-1], name)
    asked = [*history, question]
    prompts = []

    def model(job):
        prompts.append(texts(job.messages))
        return [STEP, *random.choice([[calling(name)], saying("Yes")])]

    answer = await exchange(chat, asking(name, question, epoch=await chat._streams.epoch()), model)
    assert [text for text in prompts[0] if text] == [text for text in texts(asked) if text]
    return [*(asked if question["role"] == "user" else history), answer]


@pytest.mark.full
@pytest.mark.parametrize("seed", range(12))
async def test_random_lag_changes_neither_prompts_nor_saves(bus, seed):
    random, history = Random(seed), []
    replica = Replica(before_load=lambda: replica.catch_up(int(random.random() < 0.1 * (1 + seed % 4))))
    chat = replica.chat(bus)
    for number in range(25):
        history = await random_step(random, chat, f"t{number}", history)
        assert replica.messages == await chat.messages(last=None) == history, f"step {number}"
