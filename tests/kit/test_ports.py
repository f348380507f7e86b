"""No port is given out twice, within a process or across processes."""

import subprocess
import sys

from tests.kit.ports import RANGE_SIZE, free_port_range, free_ports


def test_ports_that_are_not_bound_yet_are_not_given_out_again():
    first = free_port_range(40)
    assert len({*range(first, first + 40), *free_ports(50), *free_ports(50)}) == 140


def test_another_process_gets_another_range(pytestconfig):
    ours = free_port_range(1)
    script = "from tests.kit.ports import free_port_range; print(free_port_range(1))"
    theirs = int(subprocess.check_output([sys.executable, "-c", script], cwd=pytestconfig.rootpath))
    assert ours // RANGE_SIZE != theirs // RANGE_SIZE
