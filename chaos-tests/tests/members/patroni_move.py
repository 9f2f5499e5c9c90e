"""Moves a Patroni installation to pgha and back under load, by the commands of docs/patroni.md.

    patroni_move.py REPOSITORY BINARIES POSTGRES_BINARIES PATRONI_VENV MINIO

Run it as root in new network, mount and PID namespaces. They are the application's host, with etcd,
HAProxy, MinIO and a subscriber. db1 to db3 and the standby site, dr1 and dr2, get namespaces of their own.
"""

import re
import shlex
import subprocess
import sys
import textwrap
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg

REPOSITORY, BINARIES, POSTGRES, VENV, MINIO = map(Path, sys.argv[1:])
MANUAL = (REPOSITORY / "docs/patroni.md").read_text()
WORK = Path("/mnt")
APP = "10.0.0.10"
SITE_A = {"db1": "10.0.0.1", "db2": "10.0.0.2", "db3": "10.0.0.3"}
SITE_B = {"dr1": "10.0.0.21", "dr2": "10.0.0.22"}
DATA = "/var/lib/postgresql/15/main"
LOGIN = f"dbname=postgres user=postgres password=super sslmode=verify-ca sslrootcert={WORK}/tls.crt"
PRIMARY = f"host={APP} port=5000 {LOGIN}"
SUBSCRIBER = f"host={WORK}/app port=6000 user=postgres"
BUCKET = f"--endpoint-url http://{APP}:9000 s3://archive main"
# The password tests the quoting of the command that copies it.
STORE_PASSWORD = 'a "pass\\word'
CREDENTIALS = f"AWS_ACCESS_KEY_ID=barman AWS_SECRET_ACCESS_KEY={shlex.quote(STORE_PASSWORD)} AWS_EC2_METADATA_DISABLED=true"
AS_POSTGRES = "runuser -u postgres --"
TIMEOUT = 120

# Stands in for systemd: runs a unit's ExecStart as postgres, with only the unit's environment.
SYSTEMCTL = r"""#!/bin/bash
set -eu
unit=/etc/systemd/system/$3.service wanted=/etc/systemd/system/multi-user.target.wants/$3.service
if [ "$1" = disable ]; then
    rm "$wanted"
    kill "$(cat "/run/$3.pid")"
    exec tail --pid "$(cat "/run/$3.pid")" --sleep-interval 0.05 -f /dev/null
fi
ln -s "$unit" "$wanted"
file=$(sed -n 's/^EnvironmentFile=-//p' "$unit")
command=$(sed -n 's/^ExecStart=\(\/usr\/bin\/\)\?//p' "$unit")
env -i PATH=/usr/local/bin:/usr/bin HOME=/var/lib/postgresql setsid bash -c "set -a; [ ! -e $file ] || . $file
    cd /; exec setpriv --reuid postgres --regid postgres --init-groups $command" </dev/null >>"/mnt/$(hostname)-$3.log" 2>&1 &
echo $! >"/run/$3.pid"
"""
HOST_INIT = f"""
hostname $0; mkdir {WORK}/$0 {WORK}/$0/upper {WORK}/$0/work
mount -t overlay -o lowerdir=/etc,upperdir={WORK}/$0/upper,workdir={WORK}/$0/work overlay /etc
for directory in /var/lib /run /dev/shm; do mount -t tmpfs tmpfs $directory; done
install -d -o postgres -g postgres /var/lib/postgresql /run/postgresql
rm -rf /etc/postgresql /etc/pgha; mkdir -p /etc/patroni /etc/systemd/system/multi-user.target.wants
echo ready; while :; do sleep 1000 & wait; done
"""
PATRONI_UNIT = "EnvironmentFile=-/etc/default/patroni\nExecStart=/usr/bin/patroni /etc/patroni/patroni.yml\n"
PATRONI_YML = """
scope: {scope}
name: {name}
restapi: {{listen: "0.0.0.0:8008", connect_address: "{address}:8008"}}
etcd3: {{hosts: "{app}:2379"}}
bootstrap:
  dcs:
    ttl: 30
    loop_wait: 2
    retry_timeout: 10
    {special}
    postgresql:
      use_pg_rewind: true
      parameters:
        wal_level: logical
        shared_buffers: 16MB
        ssl: "on"
        ssl_cert_file: /mnt/tls.crt
        ssl_key_file: /mnt/tls.key
        archive_mode: "on"
        archive_command: barman-cloud-wal-archive {bucket} %p
      recovery_conf:
        restore_command: barman-cloud-wal-restore {bucket} %f %p
  initdb: [data-checksums, no-sync]
postgresql:
  listen: 0.0.0.0:5432
  connect_address: {address}:5432
  data_dir: {data}
  bin_dir: {binaries}
  basebackup: {{checkpoint: fast}}
  authentication:
    superuser: {{username: postgres, password: super}}
    replication: {{username: replicator, password: rep-pass, sslmode: require}}
  pg_hba:
    - local all all peer
    - hostssl replication replicator 10.0.0.0/24 scram-sha-256
    - hostssl all all 10.0.0.0/24 scram-sha-256
    - hostssl all,replication all 127.0.0.1/32 scram-sha-256
"""
HAPROXY = """
defaults
  mode tcp
  timeout connect 4s
  timeout client 30m
  timeout server 30m
listen primary
  bind *:5000
  option httpchk /primary
  default-server inter 1s fall 3 rise 2 on-marked-down shutdown-sessions
""" + "".join(f"  server {name} {address}:5432 check port 8008\n" for name, address in SITE_A.items())

hosts: dict[str, str] = {}
began = time.monotonic()


def say(text: str) -> None:
    print(f"{time.monotonic() - began:6.1f} s  {text}", flush=True)


def run(host: str, script: str, check: bool = True) -> str:
    enter = [] if host == "app" else ["nsenter", "--all", "--target", hosts[host]]
    script = f"export PATH=/usr/local/bin:/usr/sbin:/usr/bin; cd {WORK}/{host}\n{script}"
    command = [*enter, "bash", "-euc", script]
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300)
    assert done.returncode == 0 or not check, f"{host}: {script}\n{done.stdout}"
    return done.stdout


def on_all(names: list[str], script: str) -> None:
    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(lambda name: run(name, script), names))


def commands(heading: str) -> list[str]:
    """The blocks of shell commands under a heading of the manual."""
    section = re.split(r"\n##+ ", MANUAL.split(f"# {heading}\n")[1])[0]
    return [textwrap.dedent(block) for block in re.findall(r"```sh\n(.*?) *```", section, re.DOTALL)]


def query(dsn: str, sql: str) -> list[object]:
    with psycopg.connect(dsn, autocommit=True, connect_timeout=5) as connection:
        cursor = connection.execute(sql)
        return [row[0] for row in cursor] if cursor.description else []


def until(what: str, condition: Callable[[], object]) -> None:
    deadline, last = time.monotonic() + TIMEOUT, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return say(what)
        except (psycopg.Error, AssertionError) as error:
            last = error
        time.sleep(0.5)
    raise AssertionError(f"timed out waiting until {what}: {last}")


class Load(threading.Thread):
    """Inserts a row every 20 ms through HAProxy."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.acknowledged: dict[int, float] = {}
        self.start()

    def run(self) -> None:
        row = 0
        while True:
            try:
                with psycopg.connect(PRIMARY, autocommit=True, connect_timeout=10) as connection:
                    while True:
                        row += 1
                        connection.execute("INSERT INTO orders VALUES (%s)", [row])
                        self.acknowledged[row] = time.monotonic()
                        time.sleep(0.02)
            except psycopg.Error:
                time.sleep(0.05)

    def rows(self) -> set[int]:
        """The rows so far, once there is a new one."""
        count = len(self.acknowledged)
        until("writes work", lambda: len(self.acknowledged) > count + 5)
        return set(self.acknowledged.copy())

    def downtime(self, since: float) -> float:
        self.rows()
        times = [since, *(at for at in self.acknowledged.copy().values() if at > since)]
        return max(later - earlier for earlier, later in zip(times, times[1:], strict=False))

    def check(self, servers: dict[str, str]) -> None:
        rows = self.rows()
        for name, dsn in servers.items():
            until(f"{name} has all rows", lambda dsn=dsn: rows <= set(query(dsn, "SELECT id FROM orders")))


def start(script: str, log: str) -> None:
    run("app", f"{script} </dev/null >{WORK}/{log}.log 2>&1 &")


def prepare_application_host() -> None:
    # The arguments may be below a directory that only root can enter.
    subprocess.run(["bash", "-euc", f"""
        mount -t tmpfs tmpfs {WORK}; install -d -o postgres {WORK}/app; mkdir -p {WORK}/bin {WORK}/venv {WORK}/objects/archive
        cp {BINARIES}/pgha {BINARIES}/pgha-ctl {WORK}/bin; mount --bind {VENV} {WORK}/venv; cp {MINIO} {WORK}/bin
        printf '#!/bin/sh\\nexec {WORK}/venv/bin/python3 {WORK}/venv/bin/patroni "$@"\\n' >{WORK}/bin/patroni
        printf %s {shlex.quote(SYSTEMCTL)} >{WORK}/bin/systemctl; chmod -R a+rx {WORK}/bin; mount --bind {WORK}/bin /usr/local/bin
        ip link set lo up; ip link add net type bridge; ip address add {APP}/24 dev net; ip link set net up
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=db -keyout {WORK}/tls.key -out {WORK}/tls.crt 2>/dev/null
        chown postgres {WORK}/tls.*; chmod 644 {WORK}/tls.crt"""], check=True)  # fmt: skip
    (WORK / "haproxy.cfg").write_text(HAPROXY)
    start(f"haproxy -f {WORK}/haproxy.cfg", "haproxy")
    start(f"etcd --listen-client-urls http://{APP}:2379 --advertise-client-urls http://{APP}:2379", "etcd")
    store = f"MINIO_ROOT_USER=barman MINIO_ROOT_PASSWORD={shlex.quote(STORE_PASSWORD)} MINIO_BROWSER=off MINIO_UPDATE=off"
    start(f"HOME={WORK} {store} minio server --address :9000 {WORK}/objects", "minio")
    run("app", f"{AS_POSTGRES} {POSTGRES}/initdb -N subscriber")
    start_postgres("subscriber", 6000, "-c wal_retrieve_retry_interval=500ms")


def start_postgres(directory: str, port: int, options: str) -> None:
    start(f"{CREDENTIALS} {AS_POSTGRES} {POSTGRES}/postgres -D {directory} -p {port} -k {WORK}/app {options}", directory)


def start_patroni(scope: str, name: str, address: str, special: str) -> None:
    unshare = ["unshare", "--net", "--uts", "--ipc", "--pid", "--fork", "--mount-proc"]
    host = subprocess.Popen([*unshare, "bash", "-euc", HOST_INIT, name], stdout=subprocess.PIPE, text=True)
    assert host.stdout and host.stdout.readline() == "ready\n"
    hosts[name] = run("app", f"pgrep --parent {host.pid}").strip()
    run("app", f"ip link add {name} type veth peer name eth0 netns {hosts[name]}; ip link set {name} master net up")
    values = {"app": APP, "bucket": BUCKET, "data": DATA, "binaries": POSTGRES}
    files = {
        "/etc/patroni/patroni.yml": PATRONI_YML.format(scope=scope, name=name, address=address, special=special, **values),
        "/etc/default/patroni": CREDENTIALS,
        "/etc/systemd/system/patroni.service": PATRONI_UNIT,
        "/etc/systemd/system/pgha.service": (REPOSITORY / "deploy/systemd/pgha.service").read_text(),
    }
    run(name, "\n".join(f"printf %s {shlex.quote(text)} >{path}" for path, text in files.items()))
    run(name, f"ip link set lo up; ip link set eth0 up; ip address add {address}/24 dev eth0; systemctl enable --now patroni")


def servers(site: dict[str, str], port: int) -> dict[str, str]:
    return {name: f"host={address} port={port} {LOGIN}" for name, address in site.items()}


def haproxy_states() -> dict[str, str]:
    return dict(re.findall(r"Server primary/(\w+) is (\w+)", (WORK / "haproxy.log").read_text()))


def start_installation() -> Load:
    prepare_application_host()
    slots = "slots: {site_b: {type: physical}, orders: {type: logical, database: postgres, plugin: pgoutput}}"
    start_patroni("main", "db1", SITE_A["db1"], slots)
    until("Patroni has a leader", lambda: query(PRIMARY, "SELECT 1 FROM pg_replication_slots WHERE slot_name = 'site_b'"))
    table = "CREATE TABLE orders (id int PRIMARY KEY)"
    query(PRIMARY, f"{table}; CREATE PUBLICATION orders FOR TABLE orders")
    # Patroni creates it again, now after the publication.
    query(PRIMARY, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = 'orders'")
    for name in ["db2", "db3"]:
        start_patroni("main", name, SITE_A[name], slots)
    for name, address in SITE_B.items():
        start_patroni("dr", name, address, f"standby_cluster: {{host: {APP}, port: 5000, primary_slot_name: site_b}}")
    until("the slot exists", lambda: query(PRIMARY, "SELECT 1 FROM pg_replication_slots WHERE slot_name = 'orders'"))
    query(SUBSCRIBER, table)
    query(SUBSCRIBER, f"CREATE SUBSCRIPTION orders CONNECTION '{PRIMARY}' PUBLICATION orders WITH (create_slot = false, copy_data = false)")
    load = Load()
    run("db1", f"{CREDENTIALS} {AS_POSTGRES} barman-cloud-backup --immediate-checkpoint {BUCKET}")
    load.check(servers(SITE_A | SITE_B, 5432) | {"the subscriber": SUBSCRIBER})
    return load


def prepare(site: dict[str, str]) -> None:
    """Steps 1 and 2, in which the operator pastes what the dry run prints."""
    first, *_ = site
    generate, configure = commands("1. Configure pgha")
    [dry_run] = commands("2. Do a dry run")
    peers = ",".join(f"{name}={address}:7400" for name, address in site.items())
    run(first, generate)
    for name in site:
        if name != first:
            run(name, f"cp {WORK}/{first}/secret .")
        run(name, re.sub(r"peers: .*", f"peers: {peers}", configure))
        printed = run(name, dry_run, check=False)
        for grant in re.findall(r"GRANT EXECUTE .*", printed):
            query(PRIMARY, grant)
        assert "systemctl disable --now patroni" in printed and STORE_PASSWORD not in printed, printed
        [copy_variables] = re.findall(r"\(umask .*", printed)
        run(name, copy_variables)
        run(name, dry_run)


def move(site: dict[str, str], leader: str) -> None:
    replace, verify = commands("3. Replace Patroni")
    on_all([name for name in site if name != leader], replace)
    run(leader, replace)
    say(run(leader, verify))
    [clean_up] = commands("5. Clean up")
    on_all(list(site), clean_up.replace("'db1', 'db2', 'db3'", ", ".join(f"'{name}'" for name in site)))
    for name in site:
        assert not run(name, f"ls -d {DATA}.aside* 2>/dev/null", check=False), f"{name} was re-cloned"


def check_restore(load: Load) -> None:
    """The backup from before the move restores to a time after it."""
    rows = load.rows()
    [target] = query(PRIMARY, "SELECT now()::text")
    last = max(load.rows())
    [file] = query(PRIMARY, "SELECT pg_walfile_name(pg_switch_wal())")
    until("the WAL is archived", lambda: query(PRIMARY, f"SELECT 1 FROM pg_stat_archiver WHERE last_archived_wal >= '{file}'"))
    until("the former primary has archived its WAL", lambda: ".ready" not in run("db1", f"ls {DATA}/pg_wal/archive_status"))
    barman = f"{CREDENTIALS} {AS_POSTGRES} barman-cloud"
    backup = run("app", f"{barman}-backup-list {BUCKET}").splitlines()[-1].split()[0]
    run("app", f"{barman}-restore {BUCKET} {backup} restored; chmod 700 restored; touch restored/recovery.signal")
    settings = [f"restore_command=barman-cloud-wal-restore {BUCKET} %f %p", f"recovery_target_time={target}", "archive_mode=off"]
    settings += ["recovery_target_action=promote", f"hba_file={WORK}/app/restored/pg_hba.conf", "ident_file=/dev/null"]
    start_postgres("restored", 6001, " ".join(f"-c {shlex.quote(it)}" for it in settings))
    restored = f"host=127.0.0.1 port=6001 {LOGIN}"
    until("the restore has ended", lambda: query(restored, "SELECT NOT pg_is_in_recovery()") == [True])
    found = set(query(restored, "SELECT id FROM orders"))
    assert rows <= found and last not in found, (len(rows), len(found))


def revert(primary: str) -> None:
    stop, remove, start_patroni, drop_roles = commands("Revert to Patroni")
    run(primary, stop)
    on_all(list(SITE_A), remove)
    run(primary, start_patroni)
    until("Patroni has a leader", lambda: query(PRIMARY, "SELECT 1 WHERE NOT pg_is_in_recovery()"))
    on_all([name for name in SITE_A if name != primary], start_patroni)
    run(primary, drop_roles)


def main() -> None:
    load = start_installation()
    prepare(SITE_A)
    since = time.monotonic()
    move(SITE_A, "db1")
    say(f"write downtime of the migration: {load.downtime(since):.1f} s")
    assert re.search(r"failover_delay_ms +30000", run("db1", "pgha-ctl settings show"))
    load.check(servers(SITE_A, 5432) | servers(SITE_B, 5432) | {"the subscriber": SUBSCRIBER})

    prepare(SITE_B)
    move(SITE_B, "dr1")
    say(run("db1", "pgha-ctl settings set --yes --unset slots.site_b"))
    until("db2 is primary", lambda: run("db1", "pgha-ctl switchover --yes --to db2"))
    # Clients first reconnect through db1, and HAProxy disconnects them again when it marks db1 down.
    until("HAProxy has switched", lambda: haproxy_states() == {"db1": "DOWN", "db2": "UP", "db3": "DOWN"})
    load.check(servers(SITE_B, 7432) | {"the subscriber": SUBSCRIBER})
    until("the standby site pages nobody", lambda: re.match("PGHA (OK|WARNING)", run("dr1", "pgha-ctl check", check=False)))
    check_restore(load)

    since = time.monotonic()
    revert("db2")
    say(f"write downtime of the return: {load.downtime(since):.1f} s")
    load.check(servers(SITE_A, 5432) | {"the subscriber": SUBSCRIBER})


try:
    main()
except Exception as error:
    traceback.print_exc(file=sys.stdout)
    print(run("app", f"tail -n 25 {WORK}/*.log", check=False))
    for member in hosts:
        print(member, run(member, "tail -n 15 /var/lib/pgha/run/postgres.log", check=False))
    # The summary of a test run shows 5 lines of it.
    frames = traceback.extract_tb(error.__traceback__)
    where = ", ".join(f"{frame.name}:{frame.lineno}" for frame in frames if frame.filename == __file__)
    sys.exit("\n".join([f"{type(error).__name__} in {where}", *str(error).splitlines()[-4:]]))
