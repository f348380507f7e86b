"""A data directory knows whose it is, survives a crash between any two steps, and is never used when in doubt."""

from __future__ import annotations

import errno
import hashlib
import json
import os
import subprocess
import sys
from pathlib import Path
from threading import Event

import pytest

from riverbus import system
from riverbus.core.model.levels import LEVEL, Levels
from riverbus.core.model.membership import Membership, NodeFacts, founded
from riverbus.runtime.disk import files
from riverbus.runtime.disk import identity as identity_module
from riverbus.runtime.disk.identity import FILE_NAME, Identity, IdentityError, cluster_id_of, open_identity
from tests.kit.deadlines import deadline
from tests.kit.waiting import until
from tests.runtime.peers.linked import WAIT_S

A, B, C = "aa" * 16, "bb" * 16, "cc" * 16


def open_fresh(path: Path, node_id: int = 1, incarnation: str = A) -> Identity:
    return open_identity(path, node_id, 8, (1, 2, 3), entropy=lambda count: bytes.fromhex(incarnation)[:count])


def test_a_new_directory_is_fresh_and_keeps_its_incarnation(tmp_path: Path) -> None:
    first = open_identity(tmp_path / "made" / "here", 1, 8, (2, 3))
    assert not first.is_bootstrapped
    assert first.members == (1, 2, 3)
    assert first.founder == 1
    assert first.others == (2, 3)
    first.close()
    again = open_identity(tmp_path / "made" / "here", 1, 8, (1, 2, 3))
    assert again.incarnation == first.incarnation
    again.close()


def test_two_new_directories_differ(tmp_path: Path) -> None:
    first, second = (open_identity(tmp_path / name, 1, 8, (1,)) for name in "ab")
    assert first.incarnation != second.incarnation
    first.close()
    second.close()


def test_a_bootstrapped_directory_remembers_every_member(tmp_path: Path) -> None:
    fresh = open_fresh(tmp_path)
    fresh.bootstrap({3: C, 1: A, 2: B})
    fresh.invariants()
    fresh.close()
    again = open_fresh(tmp_path, incarnation=B)
    again.invariants()
    assert again.is_bootstrapped
    assert again.incarnation == A
    assert again.incarnations == {1: A, 2: B, 3: C}
    assert again.cluster_id == cluster_id_of({1: A, 2: B, 3: C}) != cluster_id_of({1: A, 2: C, 3: B})
    again.close()


def test_a_record_without_this_incarnation_is_not_taken(tmp_path: Path) -> None:
    fresh = open_fresh(tmp_path)
    with pytest.raises(IdentityError, match="knows node 1 with another data directory"):
        fresh.bootstrap({1: B, 2: B, 3: C})
    with pytest.raises(IdentityError, match="has nodes 1, 2, the configuration 1, 2, 3"):
        fresh.bootstrap({1: A, 2: B})
    assert not fresh.is_bootstrapped
    fresh.close()


@pytest.mark.parametrize("step", ["write", "sync", "rename"])
def test_a_crash_before_the_rename_leaves_the_directory_fresh(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    fresh = open_fresh(tmp_path)

    def crash(*_: object) -> None:
        raise OSError(errno.EIO, "the power is gone")

    with monkeypatch.context() as patch:
        patch.setattr({"write": os, "sync": system, "rename": Path}[step], step, crash)
        with pytest.raises(OSError, match="power"):
            fresh.bootstrap({1: A, 2: B, 3: C})
    assert not fresh.is_bootstrapped
    fresh.close()
    again = open_fresh(tmp_path)
    assert not again.is_bootstrapped
    assert again.incarnation == A
    again.bootstrap({1: A, 2: B, 3: C})
    again.close()


def test_a_crash_after_the_rename_leaves_it_bootstrapped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fresh = open_fresh(tmp_path)

    def crash(_: Path) -> None:
        raise OSError(errno.EIO, "the power is gone")

    with monkeypatch.context() as patch:
        patch.setattr(files, "sync_directory", crash)
        with pytest.raises(OSError, match="power"):
            fresh.bootstrap({1: A, 2: B, 3: C})
    fresh.close()
    again = open_fresh(tmp_path)
    assert again.is_bootstrapped
    again.close()


def test_a_directory_in_use_is_refused_by_name_and_process(tmp_path: Path) -> None:
    script = (
        "import sys; from pathlib import Path; from riverbus.runtime.disk.identity import open_identity;"
        "held = open_identity(Path(sys.argv[1]), 1, 8, (1,)); print('held', flush=True); sys.stdin.read()"
    )
    command = [sys.executable, "-c", script, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == "held\n"
        with pytest.raises(IdentityError, match=rf"is in use by another node \(process {holder.pid}\)"):
            open_identity(tmp_path, 1, 8, (1,))
        holder.kill()
        holder.wait()
    open_identity(tmp_path, 1, 8, (1,)).close()


def test_another_nodes_directory_and_other_shards_are_refused(tmp_path: Path) -> None:
    open_fresh(tmp_path).close()
    with pytest.raises(IdentityError, match="belongs to node 1, this is node 2"):
        open_identity(tmp_path, 2, 8, (1, 2, 3))
    with pytest.raises(IdentityError, match="made for 8 shards, the configuration says 4"):
        open_identity(tmp_path, 1, 4, (1, 2, 3))
    open_fresh(tmp_path).close()  # the refused ones hold no lock


def test_other_members_are_refused_once_bootstrapped_only(tmp_path: Path) -> None:
    open_fresh(tmp_path).close()
    other = open_identity(tmp_path, 1, 8, (1, 2))
    other.bootstrap({1: A, 2: B})
    other.close()
    with pytest.raises(IdentityError, match="belongs to a cluster of nodes 1, 2, the configuration names 1, 2, 3"):
        open_fresh(tmp_path)


@pytest.mark.parametrize("ids", [(0, 1), (1, 2**32), tuple(range(1, 66))])
def test_impossible_members_are_refused(tmp_path: Path, ids: tuple[int, ...]) -> None:
    with pytest.raises(IdentityError, match="1 to 64 nodes"):
        open_identity(tmp_path, 1, 8, ids)


def test_a_flipped_bit_in_any_byte_of_the_file_is_found(tmp_path: Path) -> None:
    fresh = open_fresh(tmp_path)
    fresh.bootstrap({1: A, 2: B, 3: C})
    fresh.close()
    file = tmp_path / FILE_NAME
    good = file.read_bytes()
    for at in range(len(good)):
        file.write_bytes(good[:at] + bytes((good[at] ^ 1 << at % 8,)) + good[at + 1 :])
        try:
            survivor = open_fresh(tmp_path)
        except IdentityError:
            continue
        survivor.close()
        assert json.loads(file.read_bytes()) == json.loads(good), "only white space may change unseen"
    file.write_bytes(good[: len(good) // 2])
    with pytest.raises(IdentityError, match="damaged"):
        open_fresh(tmp_path)


def test_a_file_of_a_later_version_is_told_from_a_damaged_one(tmp_path: Path) -> None:
    open_fresh(tmp_path).close()
    file = tmp_path / FILE_NAME
    file.write_text(json.dumps({**json.loads(file.read_text()), "format": 3, "zone": "a"}))
    with pytest.raises(IdentityError, match="has format 3; this version of Riverbus knows 2"):
        open_fresh(tmp_path)


def test_a_file_of_the_first_format_is_read(tmp_path: Path) -> None:
    founders = {1: A, 2: B, 3: C}
    old = {
        "format": 1, "cluster_id": cluster_id_of(founders), "node_id": 1, "incarnation": A, "shards": 8,
        "bootstrapped": True, "peers": {"2": B, "3": C}, "check": "",
    }  # fmt: skip
    old["check"] = hashlib.sha256(json.dumps(old, sort_keys=True).encode()).hexdigest()[:16]
    (tmp_path / FILE_NAME).write_text(json.dumps(old))
    identity = open_fresh(tmp_path)
    identity.invariants()
    assert (identity.incarnations, identity.peer, identity.is_caught_up) == (founders, 1, True)
    identity.close()
    (tmp_path / FILE_NAME).write_text(json.dumps({**old, "incarnation": B}))
    with pytest.raises(IdentityError, match="damaged"):
        open_fresh(tmp_path)


@pytest.mark.uvloop
@pytest.mark.usefixtures("no_loop_errors")
async def test_a_node_that_joins_has_its_cluster_and_its_life_on_disk(tmp_path: Path) -> None:
    before = founded({1: A, 2: B, 3: C}, {}).replace(3)
    fresh = open_identity(tmp_path, 3, 8, (3,))
    with pytest.raises(IdentityError, match="knows node 3 with another data directory"):
        fresh.join(before.enter(3, A, NodeFacts("c:1")), fresh.shards)
    membership = before.enter(3, fresh.incarnation, NodeFacts("c:1"))
    fresh.join(membership, fresh.shards)
    fresh.invariants()
    fresh.close()
    again = open_identity(tmp_path, 3, 8, (1, 2, 3, 4))  # the configuration names them no more
    again.invariants()
    assert (again.peer, again.others, again.is_caught_up) == (2**32 + 3, (1, 2), False)
    again.seat()
    again.adopt(membership.invite(4).enter(4, "dd" * 16, NodeFacts("d:1")))
    assert not again.is_caught_up, "that is not on the disk yet"
    await until(lambda: again.is_caught_up, "it has caught up")
    again.close()
    last = open_identity(tmp_path, 3, 8, (3,))
    assert (last.others, last.is_caught_up, last.cluster_id) == ((1, 2, 4), True, cluster_id_of({1: A, 2: B, 3: C}))
    last.close()


def test_data_without_an_identity_never_gets_a_new_one(tmp_path: Path) -> None:
    (tmp_path / "log").mkdir()
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "lost+found" / "x").touch()
    open_fresh(tmp_path).close()
    (tmp_path / FILE_NAME).unlink()
    (tmp_path / "log" / "0001.raftlog").touch()
    with pytest.raises(IdentityError, match=r"has data \(log\) but no identity.json"):
        open_fresh(tmp_path)


@pytest.mark.uvloop
@pytest.mark.usefixtures("no_loop_errors")
async def test_an_older_release_can_use_the_directory_until_a_membership_is_in_force(tmp_path: Path) -> None:
    def format_of() -> object:
        return json.loads((tmp_path / FILE_NAME).read_text())["format"]

    identity = open_fresh(tmp_path)
    assert format_of() == 1
    identity.bootstrap({1: identity.incarnation, 2: B, 3: C})
    assert format_of() == 1
    membership = founded(identity.incarnations, {})
    await adopt_and_close(identity, membership.finalize({peer: NodeFacts() for peer in (1, 2, 3)}))
    assert format_of() == 2


@pytest.mark.uvloop
@pytest.mark.usefixtures("no_loop_errors")
async def test_a_directory_of_a_newer_level_is_not_opened_and_says_what_to_install(tmp_path: Path) -> None:
    identity = open_fresh(tmp_path)
    identity.bootstrap({1: identity.incarnation, 2: B, 3: C})
    facts = dict.fromkeys((1, 2, 3), NodeFacts(release="0.9.1", levels=Levels(LEVEL, LEVEL + 1)))
    upgraded = founded(identity.incarnations, {}).correct(facts)
    identity.adopt(upgraded)
    await adopt_and_close(identity, upgraded.finalize(facts))
    with pytest.raises(
        IdentityError, match=rf"level {LEVEL + 1} is in force, .* levels up to {LEVEL}: install Riverbus 0.9.1"
    ):
        open_fresh(tmp_path)


@pytest.mark.uvloop
@pytest.mark.usefixtures("no_loop_errors")
async def test_a_membership_that_a_full_disk_refuses_holds_and_is_written_when_there_is_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node stopped when it was told of a changed membership."""

    def full(path: Path, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    identity = open_fresh(tmp_path)
    identity.bootstrap({1: identity.incarnation, 2: B, 3: C})
    membership = founded(identity.incarnations, {}).finalize({peer: NodeFacts() for peer in (1, 2, 3)})
    with monkeypatch.context() as patch:
        patch.setattr(identity_module, "write_durably", full)
        for _ in range(2):
            identity.adopt(membership)
            assert identity.membership == membership
            await until(lambda: identity.is_behind, "it is behind")
            assert identity.failure == "No space left on device"
    await adopt_and_close(identity, membership)
    again = open_fresh(tmp_path)
    assert again.membership is not None
    assert again.membership.level == membership.level
    again.close()


@pytest.mark.uvloop
@pytest.mark.usefixtures("no_loop_errors")
async def test_while_the_disk_hangs_members_change_and_the_node_goes_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The event loop waited for the disk, so the whole node stood still."""
    is_well, went_on, write = Event(), list[bool](), identity_module.write_durably

    def hang(path: Path, data: bytes) -> None:
        went_on.append(is_well.wait(deadline(WAIT_S)))
        write(path, data)

    identity = open_fresh(tmp_path)
    identity.bootstrap({1: identity.incarnation, 2: B, 3: C}, 2)
    assert identity.membership is not None
    memberships = [identity.membership.drain(2, True), identity.membership.drain(3, True)]
    monkeypatch.setattr(identity_module, "write_durably", hang)
    for membership in memberships:
        identity.adopt(membership)
    is_well.set()
    identity.close()
    assert went_on == [True, True]
    again = open_fresh(tmp_path)
    assert again.membership == memberships[-1], "the newest is written last, also by a node that stops"
    again.close()


def test_an_error_of_the_disk_names_the_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node stopped, and said only "Input/output error"."""

    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    open_fresh(tmp_path).close()
    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", fail)
        with pytest.raises(OSError, match=str(tmp_path / FILE_NAME)):
            open_fresh(tmp_path)
    monkeypatch.setattr(system, "sync", fail)
    with pytest.raises(OSError, match=str(tmp_path / FILE_NAME)):
        files.write_durably(tmp_path / FILE_NAME, b"x")


async def adopt_and_close(identity: Identity, membership: Membership) -> None:
    identity.adopt(membership)
    identity.close()
