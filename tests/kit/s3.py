"""A real S3 server on loopback: SeaweedFS, which `make servers` installs. It checks signatures."""

import json
import subprocess
import tempfile
import time
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from botocore.session import Session

from tests.kit.deadlines import deadline
from tests.kit.launcher import die_with_parent
from tests.kit.ports import free_ports
from tests.kit.programs import need

WEED = Path(__file__).parents[2] / ".venv-peers/weed/bin/weed"
ACCESS_KEY = "test-access-key"
SECRET_KEY = "test-secret-key"
BUCKET = "backups"
ONLY_LOOPBACK = {"AWS_EC2_METADATA_DISABLED": "true", "no_proxy": "127.0.0.1"}
DEADLINE_S = 60
_PARTS = ("s3", "master", "volume", "filer")
_PORTS = [f"{part}.port{kind}" for part in _PARTS for kind in ("", ".grpc")]


class S3(NamedTuple):
    endpoint: str
    client: Any  # botocore's

    def variables(self, prefix="site"):
        """The environment of a node or a command whose backups go here."""
        return ONLY_LOOPBACK | {
            "RIVERBUS_BACKUP_TO": f"s3://{BUCKET}/{prefix}",
            "RIVERBUS_BACKUP_ENDPOINT": self.endpoint,
            "RIVERBUS_BACKUP_ACCESS_KEY": ACCESS_KEY,
            "RIVERBUS_BACKUP_SECRET_KEY": SECRET_KEY,
        }


@contextmanager
def s3_server(directory):
    """A server with the empty bucket BUCKET. It is killed when the block ends. Uploads wait for its first 15 s."""
    need(WEED)
    directory.mkdir(parents=True, exist_ok=True)
    keys = {"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}
    identity = {"name": "test", "credentials": [keys], "actions": ["Admin", "Read", "Write", "List"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    ports = dict(zip(_PORTS, free_ports(len(_PORTS)), strict=True))
    endpoint = f"http://127.0.0.1:{ports['s3.port']}"
    with (
        tempfile.TemporaryDirectory() as sockets,  # their paths must be short
        (directory / "log").open("wb") as log,
        closing(_client(endpoint)) as client,
        subprocess.Popen(
            _command(directory, sockets, ports),
            cwd=directory,
            env={},
            stdout=log,
            stderr=log,
            preexec_fn=die_with_parent,
        ) as server,
    ):
        try:
            ends_at = time.monotonic() + deadline(DEADLINE_S)
            while not _stores(client):
                assert time.monotonic() < ends_at, (directory / "log").read_text()
                with suppress(subprocess.TimeoutExpired):
                    raise AssertionError(f"weed ended with code {server.wait(0.1)}: {(directory / 'log').read_text()}")
            yield S3(endpoint, client)
        finally:
            server.kill()
            for part in _PARTS:  # no option moves these
                Path(f"/tmp/seaweedfs-{part}-grpc-{ports[f'{part}.port.grpc']}.sock").unlink(missing_ok=True)


def _command(directory, sockets, ports):
    options = ports | {
        "dir": directory,
        "ip": "127.0.0.1",
        "ip.bind": "127.0.0.1",
        "master.telemetry": "false",
        "master.peers": "none",  # no election
        "master.volumeSizeLimitMB": 1024,
        "volume.max": 32,
        "filer.localSocket": f"{sockets}/filer",
        "s3": "true",
        "s3.config": directory / "s3.json",
        "s3.localSocket": f"{sockets}/s3",
        "s3.port.iceberg": 0,
    }
    return [WEED, "-logtostderr", "server", *(f"-{name}={value}" for name, value in options.items())]


def _client(endpoint):
    config = Config(retries={"total_max_attempts": 1}, proxies={}, defaults_mode="standard")
    keys = {"aws_access_key_id": ACCESS_KEY, "aws_secret_access_key": SECRET_KEY}
    return Session().create_client("s3", "us-east-1", endpoint_url=endpoint, config=config, **keys)


def _stores(client):
    try:
        if not client.list_buckets().get("Buckets"):
            client.create_bucket(Bucket=BUCKET)
        client.put_object(Bucket=BUCKET, Key="probe", Body=bytes(4096))
        client.delete_object(Bucket=BUCKET, Key="probe")
    except BotoCoreError, ClientError:
        return False
    return True
