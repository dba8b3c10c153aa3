"""Forwards a loopback port, which it prints, to the port in its argument.

It closes each connection once the server has sent MAX_BYTES, and adds that to the file `received`.
"""

import asyncio
import contextlib
import sys
from pathlib import Path

# Less than one blob of a collected file.
MAX_BYTES = 3_000_000


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> int:
    passed = 0
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while passed < MAX_BYTES and (data := await reader.read(1 << 16)):
            passed += len(data)
            writer.write(data)
            await writer.drain()
    return passed


def record(passed: int) -> None:
    with Path("received").open("a") as file:
        print(passed, file=file)


async def connect(from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
    with contextlib.closing(to_client), contextlib.suppress(OSError):
        from_server, to_server = await asyncio.open_connection("127.0.0.1", sys.argv[1])
        requests = forward(from_client, to_server)
        _, passed = await asyncio.gather(requests, forward(from_server, to_client))
        record(passed)


async def main() -> None:
    server = await asyncio.start_server(connect, "127.0.0.1", 0)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()


asyncio.run(main())
