"""The commands of clients, one noun for each. A protocol in `wire/` makes a noun, and `core/handlers/` carries it out.

A noun holds what was asked, checked for form (arity, numbers, ids, sizes) but not for sense. Times are
milliseconds, absolute ones Unix time; what is relative counts from the entry's time.

The log holds a writing noun as the msgpack array of its fields. So their fields are plain (bytes, int, bool, ids), are
only ever added at a noun's end, with a default, and their order never changes.
"""

from riverbus.commands.channels import *
from riverbus.commands.cluster import *
from riverbus.commands.connection import *
from riverbus.commands.databases import *
from riverbus.commands.durable import *
from riverbus.commands.facts import *
from riverbus.commands.groups import *
from riverbus.commands.hashes import *
from riverbus.commands.keys import *
from riverbus.commands.lists import *
from riverbus.commands.pops import *
from riverbus.commands.pubsub import *
from riverbus.commands.pusher import *
from riverbus.commands.rules import *
from riverbus.commands.scripts import *
from riverbus.commands.server import *
from riverbus.commands.sets import *
from riverbus.commands.sorted_sets import *
from riverbus.commands.streams import *
from riverbus.commands.topology import *
from riverbus.commands.transactions import *
from riverbus.commands.users import *
