"""The faults that the outbox's tests rely on are real."""

import socket
from contextlib import closing

import pytest

from riverbus.outbox import DatabaseError
from riverbus.outbox.drivers import Connection
from tests.kit.databases import database_server, kinds, with_port
from tests.kit.tcp_proxy import tcp_proxy


@pytest.mark.variation
@pytest.mark.parametrize("kind", kinds("postgresql", "pgbouncer", "mariadb", "mysql"))
def test_a_switchover_loses_no_commit_and_leaves_old_connections_read_only(kind):
    with database_server(kind) as server, tcp_proxy(server.port) as proxy:
        url, other_url = server.new_database(), server.new_database()
        with closing(Connection(proxy.url(url))) as old, closing(Connection(proxy.url(url))) as new:
            old.execute("CREATE TABLE numbers (number integer)")
            with server.replica() as replica:
                old.execute("INSERT INTO numbers VALUES (1)")
                with pytest.raises(DatabaseError, match=r"read.only"):
                    Connection(with_port(other_url, replica.port)).execute("DELETE FROM riverbus_outbox")
                server.switch_over_to(replica)
                proxy.point_at(replica.port)
                new.execute("INSERT INTO numbers VALUES (2)")
                assert list(old.query("SELECT number FROM numbers")) == [(1,)]
                with pytest.raises(DatabaseError, match=r"read.only"):
                    old.execute("DELETE FROM numbers")
                with closing(Connection(replica.admin_url_of(url))) as admin:
                    assert sorted(admin.query("SELECT number FROM numbers")) == [(1,), (2,)]
        server.new_database()


def test_a_silenced_connection_forwards_nothing_and_a_new_connection_works():
    def connect():
        near = socket.create_connection(("127.0.0.1", proxy.port))
        far, _ = listener.accept()
        near.sendall(b"?")
        assert far.recv(1) == b"?"
        return near, far

    with socket.create_server(("127.0.0.1", 0)) as listener, tcp_proxy(listener.getsockname()[1]) as proxy:
        near, far = connect()
        proxy.silence()
        with near, far:
            near.sendall(b"lost")
            near.close()
            for end in connect():
                end.close()
            with pytest.raises(BlockingIOError):
                far.recv(1, socket.MSG_DONTWAIT)
