"""Updates the stored public surface, or prints the current one."""

import argparse

from tools.surface import STORED, current, stored

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--print", action="store_true", help="print the current surface, and store nothing")
if parser.parse_args().print:
    print("\n".join(sorted(current())))
else:
    STORED.write_text("\n".join(sorted(stored() | current())) + "\n")
