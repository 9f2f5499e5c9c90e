"""psycopg_tenants.py SESSIONS: one session per tenant, until standard input ends or an error occurs."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import nullcontext

import psycopg

stop = threading.Event()


def run_tenant(tenant: str) -> None:
    with psycopg.connect(autocommit=True) as connection:
        connection.execute("SET ROLE app")
        connection.execute("SET search_path = shop")
        connection.execute("SELECT set_config('app.tenant', %s, false)", [tenant])
        number = 0
        while not stop.wait(0.05):
            number += 1
            with connection.transaction() if number % 2 else nullcontext():
                connection.execute("INSERT INTO orders VALUES (%s)", [number], prepare=True)
                row = connection.execute("SELECT count(*) FROM orders", prepare=True).fetchone()
            assert row == (number,), f"{tenant} sees {row} rows instead of {number}"


def stop_at_end_of_input() -> None:
    sys.stdin.read()
    stop.set()


def main(sessions: int) -> None:
    threading.Thread(target=stop_at_end_of_input, daemon=True).start()
    with ThreadPoolExecutor(sessions) as pool:
        tenants = [pool.submit(run_tenant, f"psycopg-{index}") for index in range(sessions)]
        for tenant in as_completed(tenants):
            stop.set()
            tenant.result()


main(int(sys.argv[1]))
