"""Follows the guides' installation steps on Debian, whose own Python is too old. Packages come from the index.

uv downloads Python from a local mirror, which holds the build from conda-forge.
"""

import json
import os
import platform
import re
import shutil
import subprocess
import tarfile

import pytest

from tests.deploy import wheels
from tests.docs.guides import ROOT, block

PYTHON = ROOT / ".venv-pythons/3.15"
UNIT = (ROOT / "deploy/systemd/riverbus.service").read_text()

pytestmark = [
    pytest.mark.needs("unshare", "setpriv", "curl", "dpkg-query", "/usr/bin/python3", PYTHON),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs a second user"),
    pytest.mark.timeout(600),
]

# An empty host whose administrator has a strict umask. Nothing outside the test's mount namespace changes.
HOST = """
for folder in /opt /usr/local/bin /mnt; do mount -n -t tmpfs -o mode=755 empty $folder; done
cp -a /etc /mnt
mount -n --bind /mnt/etc /etc
umask 077
sudo() { "$@"; }
apt-get() { test "$(dpkg-query --show --showformat '${db:Status-Status}' "${@:3}")" = installed; }
"""
# As systemd would run the unit: ProtectHome and PrivateTmp hide these folders, and the user owns only its data.
SERVICE = """
cd /
for folder in /root /home /tmp /var/tmp /var/lib; do mount -n -t tmpfs -o mode=755 empty $folder; done
install -d -m 700 -o riverbus -g riverbus /var/lib/riverbus
printf '[backup]\\nto = "/var/lib/riverbus/backups"\\n' | install -D -m 644 /dev/stdin /etc/riverbus/riverbus.toml
as_service() { setpriv --reuid riverbus --regid riverbus --clear-groups --no-new-privs --reset-env env "$@"; }
unshare --net bash -ec "$(declare -f as_service)"'
  ip link set lo up
  as_service VARIABLES COMMAND &
  curl -fs --retry 100 --retry-delay 1 --retry-all-errors http://127.0.0.1:9601/readyz
  as_service riverbus backup run'
"""


def mirror(folder):
    """Returns the path of a list of downloads in uv's format."""
    version = subprocess.check_output([PYTHON / "bin/python", "--version"], text=True).split()[1]
    major, minor, patch = map(int, version.split("."))
    with tarfile.open(folder / "python.tar.gz", "w:gz", compresslevel=0) as archive:
        for part in ("bin", "lib"):
            archive.add(PYTHON.resolve() / part, f"python/{part}")
    download = {"name": "cpython", "major": major, "minor": minor, "patch": patch, "os": "linux", "libc": "gnu"}
    download |= {"arch": {"family": platform.machine()}, "url": (folder / "python.tar.gz").as_uri()}
    (folder / "downloads.json").write_text(json.dumps({f"cpython-{version}": download}))
    return folder / "downloads.json"


def test_the_service_and_a_readers_shell_get_python_3_15(tmp_path):
    home = tmp_path / "home"
    home.mkdir()
    shutil.copy(wheels.pack(tmp_path), home)
    [command] = re.findall(r"^ExecStart=(.+)", UNIT, re.M)
    service = SERVICE.replace("VARIABLES", " ".join(re.findall(r"^Environment=(.+)", UNIT, re.M)))
    reader = (
        block("install", "uv venv").replace("~", str(home)) + "python3 -m venv --without-pip bus\nbus/bin/python -V"
    )
    steps = [HOST, block("production", "useradd"), f"(PATH=$PATH:/opt/uv/bin\n{reader})", service]
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "RIVERBUS_"))}
    variables |= {
        "PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "XDG_DATA_HOME": str(home),  # where uv puts a Python by default
        "UV_PYTHON_DOWNLOADS_JSON_URL": str(mirror(tmp_path)),
        "UV_SYSTEM_CERTS": "1",
        "PIP_COMPILE": "0",  # saves most of the time
    }
    namespaces = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    script = "\n".join(steps).replace("COMMAND", command)
    done = subprocess.run(
        [*namespaces, "bash", "-exc", script], cwd=home, env=variables, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Python 3.15." in done.stdout
    assert ".backup.zst" in done.stdout
