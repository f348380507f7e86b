# The image of a node or an edge. Its root may be read-only: only /data is written. At the top of the repository:
#   docker build --tag riverbus .                          compiles the source
#   docker build --tag riverbus --build-arg WHEEL=dist .   takes the wheel that `make wheel` has put in dist/
# No step mounts anything, because Docker without the buildx plugin can't.
ARG WHEEL=source

FROM docker.io/library/python:3.15-slim-bookworm AS base
COPY requirements.lock /

FROM base AS maturin
RUN grep '^maturin==' /requirements.lock > /maturin.txt \
    && pip install --no-cache-dir --only-binary :all: --requirement /maturin.txt

# The wheel is for Python's stable ABI, so its build needs no Python.
FROM docker.io/library/rust:1.100-slim-bookworm AS wheel-source
COPY --from=maturin /usr/local/bin/maturin /usr/local/bin/
WORKDIR /source
COPY LICENSE README.md pyproject.toml ./
COPY native native
COPY src src
RUN MATURIN_NO_MISSING_BUILD_BACKEND_WARNING=1 maturin build --release --locked --compatibility linux --out /dist \
    && rm -r native/target

# Docker without buildx also runs unused stages. With the pattern and a file that exists, this one passes without dist/.
FROM base AS wheel-dist
COPY LICENSE dis[t]/*.whl /dist/

# Podman 4.3 needs the default here too.
# hadolint ignore=DL3006
FROM wheel-${WHEEL:-source} AS wheel
RUN ls /dist/*.whl || { echo "dist/ has no wheel: run make wheel, or build without WHEEL=dist" >&2; exit 1; }

FROM base
COPY --from=wheel /dist /dist
# The wheel is a file, so that pip can't install somebody else's package of this name. Its dependencies have the
# versions that the tests ran with. The base image has no bytecode, and a container can't write any, so a command runs here.
RUN pip install --no-cache-dir --only-binary :all: --constraint /requirements.lock \
        "$(echo /dist/riverbus-*_"$(uname -m)".whl)[server,postgres,mysql]" \
    && riverbus config default > /dev/null \
    && install --directory --mode 1777 --owner 10001 --group 10001 /data /backups

ENV RIVERBUS_NODE_DATA=/data RIVERBUS_NODE_CONTAINER=true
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
