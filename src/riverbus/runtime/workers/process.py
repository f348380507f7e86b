"""A worker's process. Only a node starts it (child.py), with its number and the descriptors of two sockets."""

import os
import sys

import uvloop

from riverbus.runtime.workers.worker import work

if __name__ == "__main__":
    number, control, feed = map(int, sys.argv[1:])
    code = uvloop.run(work(number, control, feed))
    sys.stderr.flush()
    os._exit(code)  # to free the objects of many clients one by one would take long
