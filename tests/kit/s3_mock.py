"""An S3 service on loopback with the habits of hosted ones. It hands out a role's keys, and checks no signature."""

import asyncio
import hashlib
import json
import threading
from base64 import b64encode
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

from tests.kit.s3 import BUCKET
from tests.kit.waiting import keep_up

ROLE_TOKEN = "token-of-the-role"
_ROLE = {"AccessKeyId": "id-of-the-role", "SecretAccessKey": "secret-of-the-role", "Expiration": "9000-01-01T00:00:00Z"}


class MockS3(ThreadingHTTPServer):
    token = None  # that each request must have
    has_virtual_hosts = True
    path_style_error = ""
    proxy_path = ""
    lists_at_any_key = False
    listing_s = 0
    listed_max = 1000  # it truncates a longer listing, and offers no continuation token
    is_versioned = False
    shows_configuration = True
    lifecycle = ""
    refusal = None  # the code and the message for every request

    def __init__(self, address=("127.0.0.1", 0)):
        super().__init__(address, _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.objects, self.uploads, self.locked = {}, {}, set()
        self.role_requests = 0


@contextmanager
def mock_s3():
    with MockS3() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def _xml(root, *children, **fields):
    content = "".join(f"<{name}>{escape(str(value))}</{name}>" for name, value in fields.items())
    return f"<{root}>{content}{''.join(children)}</{root}>"


def _error(status, code, message=""):
    return status, _xml("Error", Code=code, Message=message)


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def answer(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, content = self._role() if self.path.startswith("/role") else self._route()
        content = content.encode() if isinstance(content, str) else content
        self.send_response(status)
        self.send_header("Content-Length", len(content))
        self.send_header("ETag", '"tag"')
        if self.command == "DELETE" and self.server.is_versioned:
            self.send_header("x-amz-delete-marker", "true")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer  # noqa: N815 - the names of http.server

    def log_message(self, *_):
        pass

    def _role(self):
        """Answers as STS, as a container's agent, or as a machine's metadata service."""
        self.server.role_requests += 1
        if self.command == "POST":
            keys = _xml("Credentials", **_ROLE, SessionToken=ROLE_TOKEN)
            return 200, _xml("Response", _xml("AssumeRoleWithWebIdentityResult", keys))
        return 200, json.dumps(_ROLE | {"Token": ROLE_TOKEN}) if self.path.endswith("/keys") else "keys"

    def _route(self):
        s3, url = self.server, urlsplit(self.path)
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        if not url.path.startswith(f"{s3.proxy_path}/"):
            return 301, "<html><body>Moved Permanently</body></html>"
        if s3.refusal:
            return _error(403, *s3.refusal)
        if self.headers["X-Amz-Security-Token"] != s3.token:
            return _error(403, "InvalidAccessKeyId")
        path = unquote(url.path).removeprefix(f"{s3.proxy_path}/")
        if s3.has_virtual_hosts and self.headers["Host"].startswith(f"{BUCKET}."):
            path = f"{BUCKET}/{path}"
        elif s3.path_style_error:
            return _error(403, s3.path_style_error)
        bucket, _, key = path.partition("/")
        if bucket != BUCKET:
            return _error(404, "NoSuchBucket") if bucket else (200, _xml("ListAllMyBucketsResult"))
        if not key or (s3.lists_at_any_key and "list-type" in query):
            return self._bucket(query)
        return self._object(key, query)

    def _bucket(self, query):
        s3 = self.server
        if "list-type" in query:
            asyncio.run(keep_up("a slow listing", s3.listing_s))
            keys = [key for key in s3.objects if key.startswith(query["prefix"])]
            contents = [_xml("Contents", Key=key, Size=len(s3.objects[key])) for key in sorted(keys)]
            is_truncated = str(len(keys) > s3.listed_max).lower()
            return 200, _xml("ListBucketResult", *contents[: s3.listed_max], Name=BUCKET, IsTruncated=is_truncated)
        if "uploads" in query:
            return 200, _xml("ListMultipartUploadsResult")
        if not s3.shows_configuration:
            return _error(403, "AccessDenied")
        if "lifecycle" in query:
            rules = _xml("LifecycleConfiguration", _xml("Rule", s3.lifecycle, Status="Enabled"))
            return (200, rules) if s3.lifecycle else _error(404, "NoSuchLifecycleConfiguration")
        return 200, _xml("VersioningConfiguration", "<Status>Enabled</Status>" if s3.is_versioned else "")

    def _object(self, key, query):
        s3 = self.server
        match self.command:
            case "POST" if "uploads" in query:
                s3.uploads[key] = b""
                return 200, _xml("InitiateMultipartUploadResult", UploadId="upload")
            case "POST":
                s3.objects[key] = s3.uploads.pop(key)
                return 200, _xml("CompleteMultipartUploadResult")
            case "PUT" if self.headers["Content-MD5"] != b64encode(hashlib.md5(self.body).digest()).decode():
                return _error(400, "InvalidRequest", "Object Lock needs Content-MD5")
            case "PUT" if "uploadId" in query:
                s3.uploads[key] += self.body
            case "PUT":
                s3.objects[key] = self.body
            case "DELETE" if key in s3.locked:
                return _error(403, "AccessDenied", "the object is locked")
            case "DELETE":
                s3.objects.pop(key, None)
            case _:
                return (200, s3.objects[key]) if key in s3.objects else _error(404, "NoSuchKey")
        return 200, ""
