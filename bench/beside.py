#!/usr/bin/python3
"""Compares builds of pgha in one run: gaps, formation and idle cost.

Two clusters of each build run side by side and take turns, so that a slow minute of the machine hits all builds.
Their default sync.mode may differ: --initial sync.mode=MODE gives all the same.
Only released interfaces are used. Needs Debian's python3-psycopg, and an account other than root.
"""

import argparse
import contextlib
import json
import os
import random
import secrets
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import psycopg

FAULTS = ["postmaster", "sidecar", "switchover", "host"]
PORTS = ["--listen", "--http-listen", "--proxy-rw", "--proxy-ro", "--pg-listen"]
NAMES = ["n0", "n1", "n2"]
# The lead of Raft leaves a new primary, and a restarted voter waits before it votes.
REST = 3.5


def until(what, ask, pause=0.1):
    deadline = time.monotonic() + 60
    while not (answer := ask()):
        if time.monotonic() > deadline:
            sys.exit(f"beside.py: waited 60 s for {what}; --keep DIRECTORY keeps the logs")
        time.sleep(pause)
    return answer


def tree(pid):
    found = [pid]
    with contextlib.suppress(OSError):
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            with contextlib.suppress(OSError):
                found += [below for child in children.read_text().split() for below in tree(int(child))]
    return found


def is_guard(pid):
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[1:2] == [b"guard"]


def kill(pids):
    # All stop first: a guard that outlived its sidecar would release the epoch, which a lost host cannot do.
    for number in signal.SIGSTOP, signal.SIGKILL:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)


class Cluster:
    def __init__(self, build, port, home, initial):
        self.build, self.port, self.initial = build, port, initial
        self.home = Path(tempfile.mkdtemp(prefix=f"{build.name[:8]}-", dir=home))
        self.password = secrets.token_hex()
        (self.home / "password").touch(0o600)
        (self.home / "password").write_text(self.password)
        self.sidecars, self.rested_at = {}, 0

    def address(self, name, flag="--listen"):
        return f"127.0.0.1:{self.port + 10 * NAMES.index(name) + PORTS.index(flag)}"

    def start(self, name):
        peers = ",".join(f"{peer}={self.address(peer)}" for peer in NAMES)
        command = [self.build / "pgha", "run", "--cluster=c", f"--name={name}", f"--peers={peers}"]
        command += [f"--data-dir={self.home / name}", f"--pg-superuser-password-file={self.home / 'password'}"]
        command += [f"{flag}={self.address(name, flag)}" for flag in PORTS]
        command += [f"--initial={setting}" for setting in self.initial]
        with open(self.home / f"{name}.log", "a") as log:
            self.sidecars[name] = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)

    def form(self):
        began = time.monotonic()
        for name in NAMES:
            self.start(name)
        return self.healed() - began

    def healed(self):
        until(f"a healthy cluster of {self.build}", self.primary)
        self.rested_at = time.monotonic() + REST
        return time.monotonic()

    def processes(self):
        return [pid for sidecar in self.sidecars.values() if sidecar.poll() is None for pid in tree(sidecar.pid)]

    def close(self):
        kill(self.processes())
        for sidecar in self.sidecars.values():
            sidecar.wait()
        time.sleep(0.3)

    def ctl(self, *args, check=False):
        env = {**os.environ, "PGHA_ENDPOINTS": ",".join(map(self.address, NAMES))}
        return subprocess.run([self.build / "pgha-ctl", *args], env=env, capture_output=True, check=check).stdout

    def primary(self):
        """Its name, if the other members stream from it, synchronously if so configured."""
        status = json.loads(self.ctl("status", "--output", "json") or "{}")
        states = sorted(member["state"] for member in status.get("members", []))
        if states != ["running", "streaming", "streaming"]:
            return False
        return (status["sync"]["mode"] == "async" or len(status["sync"]["standbys"]) == 2) and status["primary"]

    def connect(self, name):
        url = f"postgresql://postgres@{self.address(name, '--proxy-rw')}/postgres"
        return psycopg.connect(url, password=self.password, autocommit=True, gssencmode="disable")

    def insert(self, name, rows, stop):
        """Notes when each row was acknowledged, and by which run of PostgreSQL: a member may follow itself as primary."""
        while not stop.wait(0.01):
            with contextlib.suppress(psycopg.Error), self.connect(name) as session:
                while not stop.is_set():
                    server = session.execute("INSERT INTO beside VALUES (1) RETURNING pg_postmaster_start_time()").fetchone()
                    rows.append((time.monotonic(), server))
                    time.sleep(0.01)

    def strike(self, fault, name):
        if fault == "switchover":
            self.ctl("switchover", "--yes", check=True)
        elif fault == "postmaster":
            os.kill(int((self.home / name / "postgres/postmaster.pid").read_text().split()[0]), signal.SIGKILL)
        elif fault == "sidecar":
            self.sidecars[name].kill()
        else:
            kill(tree(self.sidecars[name].pid))

    def gap(self, fault, number):
        time.sleep(max(0, self.rested_at - time.monotonic()))
        victim = until("a primary", self.primary)
        survivor = [name for name in NAMES if name != victim][number // 2 % 2]
        rows, stop = [], threading.Event()
        client = threading.Thread(target=self.insert, args=(survivor, rows, stop), daemon=True)
        client.start()
        until("the first rows", lambda: rows)
        # Without chance the fault would keep its place between two renewals of the lease.
        time.sleep(random.uniform(0.3, 0.7))
        before = len(rows) - 1
        self.strike(fault, victim)
        until("rows of the next primary", lambda: len(rows) > 10 and rows[-10][1] != rows[0][1])
        stop.set()
        client.join()
        if self.sidecars[victim].poll() is not None:
            self.start(victim)
        self.healed()
        times = [at for at, _ in rows[before:]]
        return max(later - earlier for earlier, later in zip(times, times[1:]))

    def processor_seconds(self):
        """Of all processes, and of their children that have ended."""
        ticks = 0
        for pid in self.processes():
            with contextlib.suppress(OSError):
                ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
        return ticks / os.sysconf("SC_CLK_TCK")

    def resident_mib(self):
        """Of a sidecar and its guard. They share the pages of program and libraries, which count once."""
        def pages(pid):
            resident, shared = map(int, Path(f"/proc/{pid}/statm").read_text().split()[1:3])
            return resident, resident - shared

        total = sum(pages(sidecar.pid)[0] for sidecar in self.sidecars.values())
        total += sum(pages(pid)[1] for pid in self.processes() if is_guard(pid))
        return total / len(NAMES) * os.sysconf("SC_PAGESIZE") / 2**20


def measure(plan, home):
    """Yields the figure, build and value of each sample."""
    turns = plan.builds + plan.builds[::-1]
    if "formation" in plan.only:
        for build in turns * (plan.rounds // 2):
            with contextlib.closing(Cluster(build, plan.port, home, plan.initial)) as cluster:
                yield "formation, ms", build, 1000 * cluster.form()
    if plan.only == ["formation"]:
        return
    clusters = [Cluster(build, plan.port + 100 * at, home, plan.initial) for at, build in enumerate(turns)]
    with contextlib.ExitStack() as ends:
        for cluster in clusters:
            ends.callback(cluster.close)
            cluster.form()
            with cluster.connect(NAMES[0]) as session:
                session.execute("CREATE TABLE beside (n int)")
        for _ in range(plan.minutes if "idle" in plan.only else 0):
            before = [cluster.processor_seconds() for cluster in clusters]
            time.sleep(60)
            for cluster, used in zip(clusters, before):
                yield "idle cluster, % of a core", cluster.build, (cluster.processor_seconds() - used) * 100 / 60
                yield "idle sidecar and guard, MiB", cluster.build, cluster.resident_mib()
        for fault in filter(plan.only.__contains__, FAULTS):
            for number in range(plan.rounds // 2):
                for cluster in clusters:
                    yield f"{fault}, ms", cluster.build, 1000 * cluster.gap(fault, number)


def difference(first, other):
    """The 95 % interval of the difference of two medians, by resampling."""
    def drawn(values):
        return statistics.median(random.choices(values, k=len(values)))

    cuts = statistics.quantiles([drawn(other) - drawn(first) for _ in range(4000)], n=40)
    return f" ({cuts[0]:+.1f} to {cuts[-1]:+.1f})"


def main():
    figures = ["formation", "idle", *FAULTS]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("builds", nargs="+", type=lambda text: Path(text).absolute(), help="directories with pgha and pgha-ctl")
    parser.add_argument("--only", nargs="+", choices=figures, default=figures)
    parser.add_argument("--rounds", type=int, default=30, help="of each fault, for each build; an even number")
    parser.add_argument("--minutes", type=int, default=4, help="of idleness")
    parser.add_argument("--initial", action="append", default=[], metavar="KEY=VALUE", help="a setting of all clusters")
    parser.add_argument("--port", type=int, default=21000, help="the first one; each build takes 200")
    parser.add_argument("--keep", metavar="DIRECTORY", help="leave data and logs there")
    parser.add_argument("--output", choices=["text", "json"], default="text", help="json has all samples")
    plan = parser.parse_args()
    if os.geteuid() == 0:
        parser.error("pgha refuses root: use `runuser -u postgres --`")
    for program in (build / name for build in plan.builds for name in ("pgha", "pgha-ctl")):
        if not os.access(program, os.X_OK):
            parser.error(f"this account cannot run {program}")
    samples = {}
    with tempfile.TemporaryDirectory() as home:
        for figure, build, value in measure(plan, plan.keep or home):
            label = os.path.relpath(build)
            print(f"{figure}: {label} {value:.1f}", file=sys.stderr)
            samples.setdefault(figure, {}).setdefault(label, []).append(round(value, 2))
    if plan.output == "json":
        print(json.dumps({"initial": plan.initial, "samples": samples}))
    for figure, builds in samples.items():
        first = next(iter(builds.values()))
        medians = [
            f"{label} {statistics.median(values):.1f}{'' if values is first else difference(first, values)}"
            for label, values in builds.items()
        ]
        print(f"median of {figure}: {', '.join(medians)}", file=sys.stdout if plan.output == "text" else sys.stderr)


if __name__ == "__main__":
    main()
