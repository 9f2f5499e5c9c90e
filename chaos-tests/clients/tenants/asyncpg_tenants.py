"""asyncpg_tenants.py SESSIONS: one session per tenant, until standard input ends or an error occurs."""

import asyncio
import sys
from contextlib import nullcontext

import asyncpg


async def run_tenant(tenant: str, stop: asyncio.Event) -> None:
    connection = await asyncpg.connect()
    await connection.execute("SET ROLE app; SET search_path = shop")
    await connection.execute("SELECT set_config('app.tenant', $1, false)", tenant)
    insert = await connection.prepare("INSERT INTO orders VALUES ($1)")
    count = await connection.prepare("SELECT count(*) FROM orders")
    number = 0
    while not stop.is_set():
        number += 1
        async with connection.transaction() if number % 2 else nullcontext():
            await insert.fetch(number)
            rows = await count.fetchval()
        assert rows == number, f"{tenant} sees {rows} rows instead of {number}"
        await asyncio.sleep(0.05)
    await connection.close()


async def main(sessions: int) -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_reader(sys.stdin, stop.set)
    await asyncio.gather(*(run_tenant(f"asyncpg-{index}", stop) for index in range(sessions)))


asyncio.run(main(int(sys.argv[1])))
