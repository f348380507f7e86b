"""A TCP proxy on loopback, which stands for a DNS name or a load balancer in front of a database.

    with tcp_proxy(server.port) as proxy:
        relay = Relay(proxy.url(url))

It runs in threads, so it also works while a test blocks its own event loop.
"""

import socket
import threading
from contextlib import contextmanager, suppress

from tests.kit.databases import with_port
from tests.kit.ports import free_ports


class TcpProxy:
    def __init__(self, target_port):
        [self.port] = free_ports(1)
        self._target_port = target_port
        self._silences = 0  # a connection forwards only while this has the value that it had at the start
        self._is_ending = False
        self._sockets = []
        self._threads = []

    def url(self, url):
        """Returns a URL that connects through the proxy."""
        return with_port(url, self.port)

    def point_at(self, port):
        """Sends new connections to another port. The existing connections stay where they are."""
        self._target_port = port

    def silence(self):
        """Keeps the existing connections open, but forwards nothing on them, not even a close. New connections work."""
        self._silences += 1

    def _serve(self, listener):
        while True:
            near, _ = listener.accept()
            self._sockets.append(near)
            if self._is_ending:
                return
            try:
                far = socket.create_connection(("127.0.0.1", self._target_port))
            except OSError:
                near.close()
                continue
            self._sockets.append(far)
            silences = self._silences
            for source, target in (near, far), (far, near):
                self._threads.append(_start_thread(self._copy, source, target, silences))

    def _copy(self, source, target, silences):
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                if silences == self._silences:
                    target.sendall(data)
        if silences == self._silences:
            _shut_down(target)

    def _end(self, accepting):
        self._is_ending = True
        socket.create_connection(("127.0.0.1", self.port)).close()  # the portable way to interrupt `accept`
        accepting.join()
        for each in self._sockets:
            _shut_down(each)
        for thread in self._threads:
            thread.join()
        for each in self._sockets:
            each.close()


def _start_thread(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def _shut_down(connection):
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


@contextmanager
def tcp_proxy(target_port):
    proxy = TcpProxy(target_port)
    with socket.create_server(("127.0.0.1", proxy.port)) as listener:
        accepting = _start_thread(proxy._serve, listener)
        try:
            yield proxy
        finally:
            proxy._end(accepting)
