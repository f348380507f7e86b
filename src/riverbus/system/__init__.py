"""The system calls that differ between Linux and macOS. `make check` keeps them in this package.

portable.py defines and describes every function. On Linux, linux.py replaces those that it can do better, unless the
environment has `_RIVERBUS_PORTABLE=1`, which is for tests. native/src/system.rs does the same for Rust.
"""

import os
import sys

from riverbus.system.portable import *  # noqa: F403

if sys.platform == "linux" and os.environ.get("_RIVERBUS_PORTABLE") != "1":
    from riverbus.system.linux import *  # noqa: F403
