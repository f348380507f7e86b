"""relay_process.py DATABASE_URL BUS_URL: a relay that freezes itself at the worst moment when it gets SIGUSR1."""

import os
import signal
import sys
import threading

from riverbus import limits
from riverbus.outbox import Relay
from riverbus.outbox import relay as relay_module
from riverbus.outbox.database import Database

if __name__ == "__main__":
    limits.SQL_OUTBOX_STATEMENT_S = 2  # keeps the wait on a silent connection short
    relay_module._REPORT_S = 1  # ... and the wait for the next probe of the primary
    must_freeze = threading.Event()
    delete_rows = Database.delete_rows

    def freeze_and_delete(*arguments):
        if must_freeze.is_set():
            must_freeze.clear()
            print("published", flush=True)
            os.kill(os.getpid(), signal.SIGSTOP)
        delete_rows(*arguments)

    Database.delete_rows = freeze_and_delete
    signal.signal(signal.SIGUSR1, lambda *_: must_freeze.set())
    relay = Relay(*sys.argv[1:], app="1")
    print("started", flush=True)
    relay.run()
