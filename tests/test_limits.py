"""limits.py is long, and a second definition of a name would silently replace the first."""

import inspect
import re
from collections import Counter

from riverbus import limits


def test_no_limit_is_defined_twice():
    names = Counter(re.findall(r"(?m)^(\w+) = ", inspect.getsource(limits)))
    assert set(names.values()) == {1}, names.most_common(1)
