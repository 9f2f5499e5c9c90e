#!/usr/bin/env python3
"""Benchmarks `pgha proxy --keep-sessions` on a temporary three-member cluster.

throughput  pgbench through the proxy and through PgBouncer in session mode, interleaved. Both accept
            plaintext on loopback, and connect to the primary's read-write port with TLS and SCRAM.
memory      The proxy's memory per idle session. Each session has a SET and a prepared statement.
restore     Switchovers with these sessions: a writer's downtime, the time to restore the sessions, and a
            reader's latency. Fails if a row or a session is lost, or a switchover becomes a failover.

Needs pgbench, PgBouncer, an account other than root, and about 3 MiB per session for PostgreSQL.
"""

import argparse
import json
import os
import re
import resource
import secrets
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from itertools import pairwise, product
from pathlib import Path
from statistics import median
from typing import Any, TypeVar

T = TypeVar("T")
HOST = "127.0.0.1"
MEMBERS = ["n0", "n1", "n2"]
PORT_FLAGS = ["--listen", "--http-listen", "--proxy-rw", "--proxy-ro", "--pg-listen"]
PARTS = ["throughput", "memory", "restore"]
PASSWORD = secrets.token_hex()
TIMEOUT_SECONDS = 200
TICKS = os.sysconf("SC_CLK_TCK")


def wait_for(what: str, poll: Callable[[], T], interval: float = 0.05) -> T:
    deadline = time.monotonic() + TIMEOUT_SECONDS + 5
    while time.monotonic() < deadline:
        with suppress(ConnectionError):
            if result := poll():
                return result
        time.sleep(interval)
    sys.exit(f"timed out waiting for {what}; --logs DIRECTORY keeps the logs")


def run(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        sys.exit(f"{command[0]} failed: {result.stderr}")
    return result.stdout


def http_get(port: int, path: str) -> tuple[int, str]:
    with closing(HTTPConnection(HOST, port, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


def number_after(label: str, text: str) -> float:
    return float(text.partition(label)[2].split()[0])


def process_cpu(pid: int) -> float:
    return sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13])) / TICKS


def machine_cpu() -> float:
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / TICKS


def anonymous_kib(pid: int) -> float:
    return number_after("RssAnon:", Path(f"/proc/{pid}/status").read_text())


def message(kind: bytes, body: bytes = b"") -> bytes:
    return kind + struct.pack("!I", len(body) + 4) + body


class Session:
    """A minimal client, whose prepared statement returns a setting of its session."""

    def __init__(self, port: int, tenant: int) -> None:
        if number_after("MemAvailable:", Path("/proc/meminfo").read_text()) < 1 << 20:
            sys.exit(f"less than 1 GiB of memory is left at {tenant} sessions; lower --sessions")
        self.tenant = b"%d" % tenant
        self.socket = socket.create_connection((HOST, port), TIMEOUT_SECONDS + 5)
        self.reader = self.socket.makefile("rb")
        self.request(message(b"", b"\0\3\0\0user\0postgres\0\0"))
        self.query(f"SET app.tenant = {tenant}")
        self.request(message(b"P", b"s\0SELECT current_setting('app.tenant')\0\0\0") + message(b"S"))
        self.check()

    def request(self, data: bytes) -> bytes:
        self.socket.sendall(data)
        value = b""
        while header := self.reader.read(5):
            kind, length = struct.unpack("!cI", header)
            body = self.reader.read(length - 4)
            if (kind, body) == (b"R", b"\0\0\0\3"):
                self.socket.sendall(message(b"p", PASSWORD.encode() + b"\0"))
            elif kind == b"E":
                raise ConnectionError(body.replace(b"\0", b" ").decode())
            elif kind == b"D":
                value = body[6:]
            elif kind == b"Z":
                return value
        raise ConnectionError("the proxy closed the connection")

    def query(self, sql: str) -> bytes:
        return self.request(message(b"Q", sql.encode() + b"\0"))

    def check(self) -> None:
        value = self.request(message(b"B", b"\0s\0" + bytes(6)) + message(b"E", bytes(5)) + message(b"S"))
        if value != self.tenant:
            sys.exit(f"app.tenant is {value!r} instead of {self.tenant!r}")

    def sample_latency(self, stop: threading.Event) -> list[tuple[float, float]]:
        """Returns the start and end time of each query."""
        samples = []
        while not stop.wait(0.01):
            start = time.monotonic()
            self.check()
            samples.append((start, time.monotonic()))
        return samples


def write_rows(port: int, stop: threading.Event) -> dict[int, float]:
    """Inserts a row every 10 ms through a kept session. Returns when each row was acknowledged."""
    acknowledged = {}
    session: Session | None = None
    while not stop.wait(0.01):
        key = time.monotonic_ns()
        try:
            session = session or Session(port, 0)
            session.query(f"INSERT INTO written VALUES ({key})")
            acknowledged[key] = time.monotonic()
        except ConnectionError as error:
            print(f"the writer reconnects after: {error}")
            session = None
    return acknowledged


class Benchmark:
    def __init__(self, args: argparse.Namespace, home: Path) -> None:
        self.args, self.home = args, home
        self.proxy_port, self.metrics_port, self.pgbouncer_port = range(args.port + 30, args.port + 33)

    def port(self, member: str, flag: str = "--listen") -> int:
        return int(self.args.port) + 10 * MEMBERS.index(member) + PORT_FLAGS.index(flag)

    @contextmanager
    def spawn(self, name: str, *command: str | Path) -> Iterator[int]:
        with open((self.args.logs or self.home) / f"{name}.log", "a") as log:
            with subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True) as process:
                try:
                    yield process.pid
                finally:
                    process.terminate()
                    process.wait()  # Popen does not wait after Ctrl-C.

    def ctl(self, *args: str) -> str:
        endpoints = ",".join(f"{HOST}:{self.port(member)}" for member in MEMBERS)
        return run(self.args.build / "pgha-ctl", f"--endpoint={endpoints}", f"--secret-file={self.home}/secret", *args)

    def report(self, command: str) -> Any:
        return json.loads(self.ctl(command, "--output=json"))

    def primary(self) -> str:
        return str(self.report("status")["primary"])

    def wait_healthy(self) -> None:
        def has_standbys() -> bool:
            sync = self.report("status")["sync"]
            return bool(sync["mode"] == "async" or (sync["keeps_commits"] and len(sync["standbys"]) == 2))

        self.ctl("wait", f"--timeout={TIMEOUT_SECONDS}")
        wait_for("the synchronous standbys", has_standbys, 0.25)

    def start_cluster(self, stack: ExitStack) -> None:
        pgha = self.args.build / "pgha"
        # The secret turns on TLS.
        (self.home / "secret").write_text(run(pgha, "secret", "new"))
        (self.home / "password").write_text(PASSWORD)
        common = [
            "--peers=" + ",".join(f"{member}={HOST}:{self.port(member)}" for member in MEMBERS),
            f"--secret-file={self.home}/secret",
            f"--pg-superuser-password-file={self.home}/password",
            f"--initial=postgres.parameters.max_connections={self.args.sessions + self.args.clients + 100}",
            "--pg-parameters=shared_buffers=256MB",
            "--disk-reserve=0",
            *(f"--initial={setting}" for setting in self.args.initial),
        ]
        for member in MEMBERS:
            own = [f"--name={member}", f"--data-dir={self.home / member}"]
            own += [f"{flag}={HOST}:{self.port(member, flag)}" for flag in PORT_FLAGS]
            stack.enter_context(self.spawn(member, pgha, "run", *common, *own))
        self.wait_healthy()

    @contextmanager
    def proxy(self) -> Iterator[int]:
        flags = [
            "--servers=" + ",".join(f"{HOST}:{self.port(member, '--proxy-rw')}" for member in MEMBERS),
            "--health-port=" + ",".join(str(self.port(member, "--http-listen")) for member in MEMBERS),
            f"--listen={HOST}:{self.proxy_port}",
            "--listen-read-only=none",
            f"--http-listen={HOST}:{self.metrics_port}",
            f"--restore-timeout-ms={TIMEOUT_SECONDS * 1000}",
            "--sslmode=require",
            "--replay",
        ]
        with self.spawn("proxy", self.args.build / "pgha", "proxy", "--keep-sessions", *flags) as pid:
            wait_for("the proxy", lambda: http_get(self.metrics_port, "/health")[0] == 200)
            yield pid

    @contextmanager
    def pgbouncer(self, upstream: int) -> Iterator[int]:
        (self.home / "users").write_text(f'"postgres" "{PASSWORD}"\n')
        (self.home / "pgbouncer.ini").write_text(
            f"[databases]\npostgres = host={HOST} port={upstream}\n"
            f"[pgbouncer]\nlisten_addr = {HOST}\nlisten_port = {self.pgbouncer_port}\nunix_socket_dir =\n"
            f"auth_type = plain\nauth_file = {self.home}/users\nserver_tls_sslmode = require\n"
            f"pool_mode = session\ndefault_pool_size = {self.args.clients + 1}\n"
            f"max_client_conn = {self.args.clients + 10}\n"
        )
        with self.spawn("pgbouncer", "pgbouncer", self.home / "pgbouncer.ini") as pid:
            wait_for("PgBouncer", lambda: socket.create_connection((HOST, self.pgbouncer_port))).close()
            yield pid

    def measure_throughput(self) -> None:
        args, upstream = self.args, self.port(self.primary(), "--proxy-rw")
        print(run("pgbench", "--version").strip(), run("pgbouncer", "--version").splitlines()[0], sep=", ")
        print(f"{args.clients} clients, scale {args.scale}, median (range) of {args.rounds} runs of {args.seconds} s")
        run("pgbench", f"-p{upstream}", "-i", "-IdtGvp", f"-s{args.scale}")
        with self.proxy() as proxy, self.pgbouncer(upstream) as pgbouncer:
            targets = [("proxy", self.proxy_port, proxy), ("PgBouncer", self.pgbouncer_port, pgbouncer)]
            for script, protocol in product(["select-only", "tpcb-like"], ["simple", "prepared"]):
                command = ["pgbench", "-n", f"-b{script}", f"-M{protocol}", f"-c{args.clients}", "-j2"]
                run(*command, f"-p{upstream}", "-T1")  # Warms the caches.
                rates: dict[str, list[float]] = {name: [] for name, _, _ in targets}
                costs: dict[str, list[float]] = {name: [] for name in rates}
                for turn in range(args.rounds):
                    for name, port, pid in reversed(targets) if turn % 2 else targets:
                        cpu = process_cpu(pid)
                        output = run(*command, f"-p{port}", f"-T{args.seconds}")
                        rates[name].append(number_after("tps =", output))
                        costs[name].append(1e6 * (process_cpu(pid) - cpu) / number_after("processed:", output))
                print(f"{script}, {protocol}: {median(rates['proxy']) / median(rates['PgBouncer']):.0%} of PgBouncer")
                for name, tps in rates.items():
                    cost = f"{median(costs[name]):.0f} µs of its CPU per transaction"
                    print(f"  {name}: {median(tps):.0f} tps ({min(tps):.0f} to {max(tps):.0f}), {cost}")

    def measure_sessions(self) -> None:
        count = self.args.sessions
        # A new proxy, because one that has served pgbench would reuse freed memory.
        with ThreadPoolExecutor(8) as pool, self.proxy() as pid:
            active = Session(self.proxy_port, 0)
            baseline, start, cpu = anonymous_kib(pid), time.monotonic(), machine_cpu()
            idle = list(pool.map(lambda tenant: Session(self.proxy_port, tenant + 1), range(count)))
            print(f"opened {count} sessions in {time.monotonic() - start:.2f} s, {machine_cpu() - cpu:.2f} s of CPU")

            def report_memory(when: str) -> None:
                if "memory" in self.args.only:
                    time.sleep(2)
                    print(f"proxy memory {when}: {(anonymous_kib(pid) - baseline) / count:.1f} KiB per idle session")

            report_memory("after login")
            if "restore" not in self.args.only:
                return
            active.query("CREATE TABLE written (key bigint PRIMARY KEY)")
            downtimes = []
            for _ in range(self.args.switchovers):
                downtimes.append(self.measure_switchover(pid, active, pool))
                report_memory("after the switchover")
                checks = [pool.submit(session.check) for session in idle]
                if errors := [error for check in checks if (error := check.exception())]:
                    sys.exit(f"{len(errors)} of {count} sessions failed, the first with: {errors[0]}")
            print("all sessions kept their setting and prepared statement; no failover, no lost row")
            print(f"downtime: median {median(downtimes):.2f} s, worst of {len(downtimes)}: {max(downtimes):.2f} s")

    def outcomes(self) -> dict[str, int]:
        metrics = http_get(self.metrics_port, "/metrics")[1]
        series = re.findall(r'sessions_(kept|ended)_total{reason="(\w+)"} ([1-9]\d*)', metrics)
        return {f"{outcome} {reason}": int(count) for outcome, reason, count in series}

    def measure_switchover(self, pid: int, active: Session, pool: ThreadPoolExecutor) -> float:
        """Returns the longest time without an acknowledged row, until all sessions are restored."""
        self.wait_healthy()
        epoch, stop = self.report("status")["epoch"], threading.Event()
        writer = pool.submit(write_rows, self.proxy_port, stop)
        try:
            self.measure_restore(pid, active, pool)
        finally:
            stopped = time.monotonic()
            stop.set()
            changes = [entry for entry in self.report("history") if entry["epoch"] > epoch]
            for entry in changes:
                print(f"{entry['event_text']}: {entry['cause_text']}; steps in ms: {entry['steps_ms']}")
        acknowledged = writer.result()
        downtime = max(end - start for start, end in pairwise([*acknowledged.values(), stopped]))
        print(f"downtime of the writer: {downtime:.2f} s", flush=True)
        present = json.loads(active.query("SELECT json_agg(key) FROM written"))
        if lost := acknowledged.keys() - present:
            sys.exit(f"{len(lost)} acknowledged rows were lost")
        moves = [entry for entry in changes if entry["primary"] != entry["previous_primary"]]
        if [entry["cause"] for entry in moves] != ["switchover"] or moves[0]["lost_bytes"]:
            sys.exit("the switchover became a failover")
        return downtime

    def measure_restore(self, pid: int, active: Session, pool: ThreadPoolExecutor) -> None:
        replicas, stop = set(MEMBERS) - {self.primary()}, threading.Event()
        goal = sum(self.outcomes().values()) + self.args.sessions
        latencies = pool.submit(active.sample_latency, stop)
        try:
            time.sleep(2)
            requested = time.monotonic()
            switchover = pool.submit(self.ctl, "switchover", "--yes")

            def is_promoted() -> bool:
                if switchover.done():
                    switchover.result()  # Exits if the command failed.
                return any(http_get(self.port(name, "--http-listen"), "/primary")[0] == 200 for name in replicas)

            wait_for("the new primary", is_promoted, 0.02)
            promoted, proxy, machine = time.monotonic(), process_cpu(pid), machine_cpu()
            wait_for("the sessions", lambda: sum(self.outcomes().values()) > goal)
            restored, proxy, machine = time.monotonic(), process_cpu(pid) - proxy, machine_cpu() - machine
        finally:
            stop.set()
        print(f"new primary {promoted - requested:.2f} s after the switchover command")
        switchover.result()
        print(f"restore took {restored - promoted:.2f} s from then; all sessions so far: {self.outcomes()}")
        print(f"CPU during the restore: proxy {proxy:.2f} s, machine {machine:.2f} s on {os.cpu_count()} cores")
        phases = [("before", 0.0, requested), ("switchover", requested, promoted), ("restore", promoted, restored)]
        for phase, since, until in phases:
            if ms := sorted(1000 * (end - start) for start, end in latencies.result() if since <= start < until):
                summary = f"median {median(ms):.1f}, p99 {ms[len(ms) * 99 // 100]:.1f}, max {ms[-1]:.1f} ms"
                print(f"active client, {phase}: {len(ms)} queries, {summary}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("build", type=lambda text: Path(text).absolute(), help="directory with pgha and pgha-ctl")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--logs", type=Path, metavar="DIRECTORY", help="write the logs to this existing directory")
    parser.add_argument("--initial", action="append", default=[], metavar="KEY=VALUE", help="a cluster setting")
    for flag, default, meaning in [
        ("--sessions", 5000, "idle sessions"),
        ("--switchovers", 5, "switchovers with the idle sessions"),
        ("--clients", 8, "pgbench clients"),
        ("--scale", 8, "pgbench scale factor"),
        ("--rounds", 4, "pgbench runs per workload and target"),
        ("--seconds", 3, "duration of a pgbench run"),
        ("--port", 22000, "first of 33 ports"),
    ]:
        parser.add_argument(flag, type=int, default=default, metavar="N", help=f"{meaning} (default: {default})")
    args = parser.parse_args()
    if os.geteuid() == 0:
        parser.error("pgha refuses root: use `runuser -u postgres --`")
    os.environ["PATH"] += ":/usr/sbin"
    os.environ.update(PGHOST=HOST, PGUSER="postgres", PGDATABASE="postgres", PGPASSWORD=PASSWORD, PGSSLMODE="prefer")
    tools = ["pgbench", "pgbouncer"] if "throughput" in args.only else []
    for program in [args.build / "pgha", args.build / "pgha-ctl", *tools]:
        if not shutil.which(program):
            parser.error(f"this account cannot run {program}")
    if set(args.only) == {"throughput"}:
        args.sessions = 0
    for limit, name, per_session in (resource.RLIMIT_NOFILE, "open files", 2), (resource.RLIMIT_NPROC, "processes", 1):
        hard, needed = resource.getrlimit(limit)[1], per_session * args.sessions + 1024
        if 0 <= hard < needed:
            parser.error(f"the hard limit on {name} is {hard}: raise it to {needed} or lower --sessions")
        resource.setrlimit(limit, (hard, hard))
    os.umask(0o077)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # In memory, so that the disk does not limit TPC-B.
    with tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/dev/shm")) as home, ExitStack() as stack:
        benchmark = Benchmark(args, Path(home))
        benchmark.start_cluster(stack)
        if "throughput" in args.only:
            benchmark.measure_throughput()
        if args.sessions:
            benchmark.measure_sessions()


if __name__ == "__main__":
    main()
