"""The replicated state of a shard: the same entries give the same state on every replica. It has no clock."""

import sys

from riverbus.core import levels, roster, rules

sys.modules |= {f"{__name__}.levels": levels, f"{__name__}.roster": roster, f"{__name__}.rules": rules}  # old names
