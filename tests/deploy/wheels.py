"""A wheel with the native module that is already built, which would take minutes to compile again."""

import base64
import hashlib
import re
import sys
import sysconfig
from pathlib import Path
from zipfile import ZipFile

from riverbus import _native
from tests.deploy.test_packages import EXTENSION, NAME, output

PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check")
TAG = "cp315-abi3-" + re.sub(r"[-.]", "_", sysconfig.get_platform())
WHEEL = f"{NAME}.dist-info/WHEEL"
RECORD = f"{NAME}.dist-info/RECORD"


def pack(folder):
    """Builds the pure wheel, and makes a native one of it. Returns its path in `folder`."""
    output(*PIP, "wheel", "--no-deps", "--no-build-isolation", "--config-settings=native=false", "-w", folder, ".")
    with ZipFile(folder / f"{NAME}-py3-none-any.whl") as pure:
        files = {name: pure.read(name) for name in pure.namelist() if name != RECORD}
    files[EXTENSION] = Path(_native.__file__).read_bytes()
    files[WHEEL] = files[WHEEL].replace(b"py3-none-any", TAG.encode()).replace(b"Purelib: true", b"Purelib: false")
    rows = [f"{name},sha256={_digest(content)},{len(content)}\n" for name, content in files.items()]
    files[RECORD] = "".join([*rows, f"{RECORD},,\n"]).encode()

    wheel = folder / f"{NAME}-{TAG}.whl"
    with ZipFile(wheel, "w") as native:
        for name, content in files.items():
            native.writestr(name, content)
    return wheel


def install(python, home, extras):
    """Installs a wheel in a new environment of `python`, without the lock. Returns that environment's Python."""
    output(python, "-m", "venv", "--without-pip", home / "venv")
    installed = home / "venv/bin/python"
    output(*PIP, "--python", installed, "install", "--no-compile", f"{pack(home)}[{extras}]")
    return installed


def _digest(content):
    return base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
