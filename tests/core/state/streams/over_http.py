"""The requests of the Durable Streams protocol as commands, and a shard that answers them in short form."""

from riverbus.commands import StoredShare, StreamProducer, StreamWrite, stream_entry, written_of
from riverbus.commands.fields import decode_fields
from riverbus.core.ports.queries import ReadStream
from riverbus.core.state.streams.http_reads import read_page
from riverbus.messages.http_streams import JSON, NOW, OLDEST
from tests.core.state.shard import Shard


def put(key, *messages, content_type=JSON, **more):
    return StreamWrite(key, "create", tuple(map(stream_entry, messages)), content_type, **more)


def post(key, *messages, content_type=JSON, by=None, **more):
    """`by` is a producer's id, epoch and number."""
    producer = by and StreamProducer(*by)
    return StreamWrite(key, "append", tuple(map(stream_entry, messages)), content_type, producer=producer, **more)


def page_of(machine, key, after=OLDEST, **more):
    return read_page(machine.keyspace, ReadStream(key, after, **more), machine.time_ms)


def messages_of(page):
    return [decode_fields(body)[1] for _, _, bodies in page.runs for body in bodies]


class HttpShard(Shard):
    def __init__(self, on_disk=False, **more):
        super().__init__(**more)
        if on_disk:
            self.do(StoredShare(2**40))

    def send(self, command):
        """The name of the verdict. `written` has the rest."""
        self.written = written_of(self.do(command))
        return self.written.verdict.name

    def page(self, key, after=OLDEST, **more):
        return page_of(self.machine, key, after, **more)

    def read(self, key, after=OLDEST, **more):
        """The messages of a page, or else its status."""
        page = self.page(key, after, **more)
        return messages_of(page) if page.status == "found" else page.status

    def facts(self, key):
        return self.page(key, NOW).facts
