# The image of a node or an edge. `make wheel` first, then, at the top of the repository:
#   docker build --file deploy/Dockerfile --tag riverbus .
# Its root may be read-only. Only /data is written.
FROM python:3.13-slim-bookworm

# The wheel is a file, so that pip can't install somebody else's package of this name. Its dependencies have the
# versions that the tests ran with.
RUN --mount=type=bind,source=dist,target=/dist \
    --mount=type=bind,source=requirements-run.lock,target=/constraints.txt \
    pip install --no-cache-dir --only-binary :all: --constraint /constraints.txt \
        "$(echo /dist/riverbus-*_"$(uname -m)".whl)[server]" \
    && install --directory --mode 700 --owner 10001 --group 10001 /data

ENV RIVERBUS_NODE_DATA=/data
VOLUME /data
USER 10001:10001
EXPOSE 6001 6380 7380 7480 9601
ENTRYPOINT ["riverbus"]
CMD ["serve"]

# Docker may give containers a proxy for HTTP, which urllib would ask. So this is http.client. It asks the socket in the
# data directory, which needs no TLS, and the admin port if the volume can't hold a socket.
HEALTHCHECK --interval=30s --timeout=5s --start-period=1h CMD ["python", "-Ic", "import http.client, os, socket; \
    socket.setdefaulttimeout(4); s = socket.socket(socket.AF_UNIX); c = http.client.HTTPConnection('127.0.0.1', 9601); \
    c.sock = None if s.connect_ex(os.environ['RIVERBUS_NODE_DATA'] + '/admin.sock') else s; \
    c.request('GET', '/livez'); exit(c.getresponse().status != 200)"]
