"""Print this interpreter's path if it has the library that `cargo test` links. Some builds of Python have none."""

import sys
import sysconfig
from pathlib import Path

library = Path(sysconfig.get_config_var("LIBDIR") or "", sysconfig.get_config_var("LDLIBRARY") or "")
if not library.is_file():
    sys.exit(f"there is no {library}")
print(sys.executable)
