"""Serves a bucket to the containers of docker_host.py, until standard input ends. Run it on that host, with a folder.

A container has a loopback of its own. So Caddy passes requests on from a second address of the host's.
"""

import subprocess
import sys
from pathlib import Path

from tests.kit.s3 import s3_server

ADDRESS = "10.99.0.1"
ENDPOINT = f"http://{ADDRESS}:9000"
CADDYFILE = """{
    admin off
    auto_https off
    skip_install_trust
}
%s {
    reverse_proxy %s
}
"""

if __name__ == "__main__":
    subprocess.run(["ip", "address", "replace", ADDRESS, "dev", "lo"], check=True)
    folder = Path(sys.argv[1])
    with s3_server(folder) as s3:
        (folder / "Caddyfile").write_text(CADDYFILE % (ENDPOINT, s3.endpoint))
        with subprocess.Popen(["caddy", "run"], cwd=folder) as proxy:
            sys.stdin.read()
            proxy.kill()
