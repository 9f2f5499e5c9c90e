#!/usr/bin/env python3
"""Runs Barman for one cluster: keeps its stream of WAL alive, and makes a backup when one is due.

Other arguments than none are a command of Barman's: `docker exec ... pgha-barman list-backups main`.
"""

import concurrent.futures
import os
import pathlib
import re
import subprocess
import sys
import time

from croniter import croniter

CONFIG = "/tmp/barman.conf"
LOOK = 30
AGAIN_FIRST = 60
AGAIN_MAX = 3600


def variable(name, default=None):
    """The value, or the content of the file that NAME_FILE names."""
    path = os.environ.get(f"{name}_FILE")
    value = pathlib.Path(path).read_text().strip() if path else os.environ.get(name, default)
    if value is None:
        sys.exit(f"{name} is missing: set it, or {name}_FILE")
    return value


def number(name, default):
    value = variable(name, default)
    if not value.isdigit():
        sys.exit(f"{name}={value}: expected a number")
    return value


def quoted(value):
    """As libpq reads it in a connection string."""
    return "'" + value.replace("\\", "\\\\").replace("'", "\\'") + "'"


def schedule():
    text = variable("BACKUP_SCHEDULE", "0 0 * * *")
    fields = text.split()
    # PostDock's begin with the second.
    fields = fields[1:] if len(fields) == 6 else fields
    if not croniter.is_valid(" ".join(fields)) or len(fields) != 5:
        sys.exit(f"BACKUP_SCHEDULE={text}: expected five fields as for cron, such as `0 0 * * *`")
    return " ".join(fields)


def connection(user, password, more=""):
    parts = {
        "host": variable("REPLICATION_HOST"),
        "port": variable("REPLICATION_PORT", "5432"),
        "user": user,
        "password": password,
        "connect_timeout": number("POSTGRES_CONNECTION_TIMEOUT", "20"),
        # The stream of a host that is gone would otherwise stand still for hours.
        "keepalives_idle": "10",
        "keepalives_interval": "5",
        "keepalives_count": "3",
        "tcp_user_timeout": "30000",
    }
    return " ".join(f"{name}={quoted(value)}" for name, value in parts.items()) + more


def write_config(name):
    user = variable("POSTGRES_USER", "postgres")
    password = variable("POSTGRES_PASSWORD")
    database = quoted(variable("POSTGRES_DB", "") or "postgres")
    replication = connection(variable("REPLICATION_USER", user), variable("REPLICATION_PASSWORD", password))
    home = variable("BACKUP_DIR", "/var/backups")
    text = f"""[barman]
barman_user = {subprocess.run(["id", "-un"], capture_output=True, text=True, check=True).stdout.strip()}
barman_home = {home}
barman_lock_directory = /tmp
log_file = {home}/barman.log
log_level = INFO
[{name}]
description = {name}
conninfo = {connection(user, password, f" dbname={database}")}
streaming_conninfo = {replication}
backup_method = postgres
streaming_archiver = on
slot_name = {variable("REPLICATION_SLOT_NAME", "barman")}
create_slot = auto
pre_archive_script = /usr/local/bin/fill-timelines.sh
retention_policy = RECOVERY WINDOW OF {number("BACKUP_RETENTION_DAYS", "30")} DAYS
path_prefix = /usr/lib/postgresql/{os.environ["PG_MAJOR"]}/bin
"""
    path = pathlib.Path(CONFIG)
    path.touch(mode=0o600)
    path.write_text(text)


def barman(*arguments):
    return subprocess.run(["barman", "-c", CONFIG, *arguments], check=False).returncode == 0


def answers(name):
    """Whether the cluster takes logins: Barman itself would only write that into its log."""
    line = next(line for line in pathlib.Path(CONFIG).read_text().splitlines() if line.startswith("conninfo"))
    psql = ["psql", "--no-psqlrc", "-qAtc", "SELECT 1", line.split(" = ", 1)[1]]
    return subprocess.run(psql, check=False, stdout=subprocess.DEVNULL).returncode == 0


def has_backup(name):
    """Whether there is one to go back to. One that failed leaves its directory, too."""
    infos = pathlib.Path(variable("BACKUP_DIR", "/var/backups"), name, "base").glob("*/backup.info")
    return any(re.search("^status=(DONE|WAITING_FOR_WALS)$", info.read_text(), re.M) for info in infos)


def back_up(name):
    """Barman asks for WAL before and after a backup, and a quiet cluster fills no file by itself."""
    switch_wal = "switch-wal", "--force", "--archive", name
    barman(*switch_wal)
    made = barman("backup", name)
    barman(*switch_wal)
    barman("check-backup", name, "latest")
    return made


def main():
    name = variable("UPSTREAM_NAME", "main")
    if sys.argv[1:]:
        os.execvp("barman", ["barman", "-c", CONFIG, *sys.argv[1:]])
    times = schedule()
    write_config(name)
    if "SSH_ENABLE" in os.environ:
        print("SSH_ENABLE has no effect: backups need no SSH", flush=True)
    print(f"port 8080 has no metrics, unlike PostDock's: `pgha-barman check {name}` says whether backups work", flush=True)
    until = time.monotonic() + int(number("WAIT_UPSTREAM_TIMEOUT", "60"))
    while not answers(name):
        if time.monotonic() > until:
            sys.exit(f"{variable('REPLICATION_HOST')} does not take logins")
        time.sleep(2)
    print(f"{name}: backups at `{times}`", flush=True)
    # Without a first one there is nothing to go back to.
    due = croniter(times, time.time()).get_next(float) if has_backup(name) else 0
    worker, backup, again = concurrent.futures.ThreadPoolExecutor(1), None, AGAIN_FIRST
    while True:
        # Starts the stream of WAL again where a change of primary has ended it, and removes old backups. A backup waits for that
        # stream, so it runs beside.
        barman("cron")
        if backup and backup.done():
            if backup.result():
                print(f"{name}: the backup was made", flush=True)
                due, again = croniter(times, time.time()).get_next(float), AGAIN_FIRST
            else:
                print(f"{name}: the backup FAILED, and is tried again in {again // 60} min", flush=True)
                due, again = time.time() + again, min(2 * again, AGAIN_MAX)
            backup = None
        if not backup and time.time() >= due:
            backup = worker.submit(back_up, name)
        time.sleep(LOOK)


main()
