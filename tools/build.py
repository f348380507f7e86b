"""Build the native crate and install the package in place. The first build takes minutes, so it says how far it is.

The argument is cargo's profile. The time of each crate goes to native/target/cargo-timings/cargo-timing.html.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

from tools.backend import protoc

ROOT = Path(__file__).resolve().parent.parent
TAIL_LINES = 60  # of what cargo said, when it fails


def main(profile: str) -> int:
    """Builds with cargo's `profile`, and returns the exit code."""
    if protoc.is_missing():
        subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", protoc.REQUIREMENT], check=True)
        protoc.provide(Path(sys.executable).parent)
    crates = (ROOT / "native" / "Cargo.lock").read_text().count("[[package]]")
    environment = {
        "VIRTUAL_ENV": sys.prefix,
        "PIP_QUIET": "1",
        "PIP_NO_DEPS": "1",
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    }
    maturin = Path(sys.executable).with_name("maturin")
    command = [str(maturin), "develop", "--profile", profile, "--timings", "--locked", "--group", "run"]
    print("Building the native part, in Rust: some minutes the first time", flush=True)
    started_at = time.monotonic()
    said: list[str] = []
    compiled = 0
    with subprocess.Popen(
        command, cwd=ROOT, env=os.environ | environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as build:
        assert build.stdout is not None
        for line in build.stdout:
            said.append(line)
            if line.lstrip().startswith("Compiling"):
                compiled += 1
                if sys.stdout.isatty():
                    seconds = time.monotonic() - started_at
                    print(f"\r  {compiled} of some {crates} crates, {seconds:.0f} s  ", end="", flush=True)
    if build.returncode:
        print("\n" + "".join(said[-TAIL_LINES:]), file=sys.stderr)
    else:
        print(f"\r  built in {time.monotonic() - started_at:.0f} s" + " " * 20, flush=True)
    return build.returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
