"""BUS.ERASE leaves the bytes in no tree, by the time that the node says so."""

from __future__ import annotations

from random import Random

import pytest

from riverbus._native import Export, Import
from riverbus.commands import APART_PREFIX
from riverbus.core.state.snapshot.trees import trees_in
from riverbus.limits import KIB
from tests.core.storage.history.disk_node import DiskNode


def node_with_a_secret():
    node = DiskNode()
    for at in range(1, 6):
        node.send(("XADD", "s", f"{at}-1", "f", "secret" if at == 3 else "plain"))
        node.add(["other"], 80 * KIB)
    node.snapshot()
    assert b"secret" in node.trees.contents()
    return node


def until_erased(node):
    node.until(lambda: not node.engine.status().erased_on_disk)
    assert b"secret" not in node.trees.contents()


@pytest.mark.sampled
@pytest.mark.parametrize("before", ["PING", "XDEL s 3-1", "XTRIM s MAXLEN 1", "DEL s", "FLUSHALL"])
@pytest.mark.parametrize("erase", ["BUS.ERASE s", "BUS.ERASE s 3-1"])
def test_no_tree_keeps_an_erased_message_even_across_restarts(before, erase):
    node, dice = node_with_a_secret(), Random(before + erase)
    assert not node.send(before.split(), erase.split())
    for _ in range(3):
        for _ in range(dice.randrange(15)):
            node.tick()
            assert node.engine.status().erased_on_disk or b"secret" not in node.trees.contents()
        node.restart()
    until_erased(node)
    node.rest(1)
    node.restart()
    assert not node.engine.status().erased_on_disk


def test_only_the_segment_with_the_message_is_rewritten():
    node = node_with_a_secret()
    before = {tree.id for tree in node.archive.segments}
    node.send(("BUS.ERASE", "s", "3-1"))
    until_erased(node)
    assert len(before) - 1 == len(before & set(node.trees.ids())) > 0
    assert len(node.read("s")) == 4


def test_an_erasure_lasts_while_a_reader_holds_the_old_trees():
    node = node_with_a_secret()
    view = node.engine.machines[0].view(APART_PREFIX + b"s").frozen()
    node.send(("BUS.ERASE", "s"))
    node.rest(30)
    assert node.engine.status().erased_on_disk
    del view
    until_erased(node)


def test_trees_from_a_peer_that_had_not_cleaned_them_are_cleaned_again():
    node = node_with_a_secret()
    node.storage.held.add("segments")
    node.send(("BUS.ERASE", "s", "3-1"))
    node.snapshot()
    manifest = node.archive.manifest
    copies = [(kind, tree.flushes, list(Export.whole(tree)), tree.id) for kind, tree in trees_in(node.archive)]
    node.storage.held.clear()
    until_erased(node)

    for kind, flushes, blocks, id_ in copies:
        if id_ not in node.trees.ids():
            Import(node.storage.volume).tree(kind, flushes, iter(blocks), id_)
    node.archive.open(manifest)
    node.engine.maintenance.history.on_replaced(0, node.engine.machines[0])
    assert b"secret" in node.trees.contents()
    until_erased(node)
