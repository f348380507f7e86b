"""A worker: each order goes to one of them, and to another one if the first is killed before it has finished.

Needs `pip install .` in a clone, and a node: `riverbus serve`. Start some, publish to `orders`, and kill what you like:

    python worker.py ann & python worker.py bob &
    riverbus pub orders 'two books'

An order can be worked on twice: a worker may die just before it is done. The invoice's key makes that harmless.
An empty order fails. After three tries it is in the stream `orders:dead`, and the other orders go on meanwhile.
"""

import asyncio
import os
import sys

import riverbus

URL = os.environ.get("RIVERBUS_URL", "redis://127.0.0.1:6380")
LOST_AFTER = float(os.environ.get("LOST_AFTER", "10"))  # seconds, after which others take the orders of a dead worker


async def main(name: str) -> None:
    async def bill(order: riverbus.Message) -> None:
        if not order.payload:
            raise ValueError("an order must not be empty")
        await bus.publish("invoices", b"invoice for " + order.payload, key=str(order.id))
        print(f"{name} has billed {order.payload.decode()}", flush=True)

    async with (
        riverbus.connect(URL, client_name=name) as bus,
        bus.group("orders", "billers", lost_after=LOST_AFTER) as orders,
    ):
        await orders.consume(bill, max_tries=3, retry_delay=1, dead_letters="orders:dead")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1] if len(sys.argv) > 1 else f"worker-{os.getpid()}"))
