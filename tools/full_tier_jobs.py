"""Print how many ordinary pytest workers `.ci/run` gives the full tier, which depends on the speed of a core.

Tests with real processes alternate between computing and waiting. On two slow cores, three workers leave almost no idle
time, and a fourth would only delay the nodes. On fast cores the same tests mostly wait, so a fourth worker saves time.
"""

from __future__ import annotations

import time
import timeit

SAMPLE = "{str(number): number for number in range(1000)}"
FAST_CORE_S_MAX = 0.008  # for 100 samples, which take 0.0046 s on a 2.6 GHz EPYC


def main() -> None:
    """Measures CPU time rather than elapsed time, so that other processes do not affect the result."""
    seconds = min(timeit.repeat(SAMPLE, timer=time.process_time, number=100, repeat=20))
    print(4 if seconds < FAST_CORE_S_MAX else 3)


if __name__ == "__main__":
    main()
