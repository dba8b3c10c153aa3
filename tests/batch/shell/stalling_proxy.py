"""Forwards a loopback port, which it prints, to the port in its argument.

While the file `stall` exists, only ALLOWED_BYTES pass. The proxy then creates the file `stalled`,
and holds all traffic until `stall` is removed.
"""

import asyncio
import contextlib
import sys
from pathlib import Path

# More than the blobs that are in flight at once, so at least one has arrived.
ALLOWED_BYTES = 26 << 20
passed = 0


async def forward(reader, writer):
    global passed
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(1 << 16):
            passed = passed + len(data) if Path("stall").exists() else 0
            if passed > ALLOWED_BYTES:
                Path("stalled").touch()
                while passed > ALLOWED_BYTES and Path("stall").exists():
                    await asyncio.sleep(0.02)
            writer.write(data)
            await writer.drain()


async def connect(from_client, to_client):
    with contextlib.closing(to_client), contextlib.suppress(OSError):
        from_server, to_server = await asyncio.open_connection("127.0.0.1", sys.argv[1])
        await asyncio.gather(forward(from_client, to_server), forward(from_server, to_client))


async def main():
    server = await asyncio.start_server(connect, "127.0.0.1", 0)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()


asyncio.run(main())
