"""`riverbus` with a bug: INCR raises after its write, if the key begins with `poison`."""

from unittest.mock import patch

from riverbus.cli.main import main
from riverbus.core.state.keys.base import BaseKeyspace


def planted(error=KeyError):
    put_string = BaseKeyspace.put_string

    def failing(space, name, key, value, event, *rest, **options):
        result = put_string(space, name, key, value, event, *rest, **options)
        if event == "incrby" and name.startswith(b"poison"):
            raise error(name)
        return result

    return patch.object(BaseKeyspace, "put_string", failing)


if __name__ == "__main__":
    with planted():
        main()
