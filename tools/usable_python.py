"""Print this interpreter's path if `make setup` can use it: it must be new enough, and able to create environments."""

import sys
from importlib.util import find_spec

if sys.version_info < (3, 15) or find_spec("ensurepip") is None or find_spec("venv") is None:
    sys.exit("needs Python 3.15 or newer, with venv and ensurepip")
print(sys.executable)
