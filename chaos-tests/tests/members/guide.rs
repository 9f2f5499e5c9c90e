//! Runs the tour in `docs/install.md` and the adoption guide's commands verbatim, and `pgha demo`,
//! in a sandbox with an empty `/tmp` and all ports free. The guide gets three hosts with their own
//! network, names and files in Debian's layout.

use std::process::Command;

use pgha_harness::binaries::Binaries;
use pgha_harness::{netns, plain};

const GUIDE: &str = include_str!("../../../docs/adopting.md");

/// Three hosts on one network. `on HOST` runs its input there as `postgres`, `root_on` as root.
const HOSTS: &str = r#"
mkdir -p /tmp/run /tmp/hosts
mount --bind /tmp/run /run/netns 2>/dev/null || { mkdir -p /run/netns; mount --bind /tmp/run /run/netns; }
ip link add net0 type bridge
ip link set net0 up
for i in 1 2 3; do
  ip netns add db$i
  ip link add port$i type veth peer name eth0 netns db$i
  ip link set port$i master net0 up
  ip -n db$i link set lo up
  ip -n db$i link set eth0 up
  ip -n db$i addr add 10.0.0.$i/24 dev eth0
  install -d -o postgres -g postgres /tmp/hosts/db$i/lib /tmp/hosts/db$i/etc /tmp/hosts/db$i/run /tmp/hosts/db$i/log
done
root_on() {
  ip netns exec $1 unshare --uts --mount sh -c "
    hostname $1
    mount --bind /tmp/hosts/$1/lib /var/lib/postgresql && mount --bind /tmp/hosts/$1/etc /etc/postgresql
    mount --bind /tmp/hosts/$1/run /var/run/postgresql && mount --bind /tmp/hosts/$1/log /var/log/postgresql
    exec bash -euo pipefail"
}
on() {
  script=$(cat)
  root_on $1 <<HOST
cd /tmp && exec setpriv --reuid=postgres --regid=postgres --init-groups bash -euo pipefail <<'SCRIPT'
export HOME=/tmp
$script
SCRIPT
HOST
}
until_rows() {
  for try in $(seq 300); do
    if test "$(echo "psql -Atc 'SELECT count(*) FROM kept' $3" | on $1 2>/dev/null)" = "$2"; then return; fi
    sleep 0.2
  done
  cat /tmp/hosts/*/lib/pgha.log; return 1
}
"#;

/// The commands under a heading, block by block.
fn blocks(heading: &str) -> Vec<&'static str> {
    let section = GUIDE.split("\n## ").find(|text| text.starts_with(heading));
    let section = section.unwrap_or_else(|| panic!("no section {heading}"));
    let blocks = section.split("```sh\n").skip(1);
    blocks.filter_map(|rest| rest.split("```").next()).collect()
}

/// Wraps a block of commands for a host, as root if it starts with `#root`.
fn on(host: &str, block: &str) -> String {
    let user = if block.starts_with("#root\n") {
        "root_on"
    } else {
        "on"
    };
    format!("{user} {host} <<'BLOCK'\n{}\nBLOCK\n", block.trim_end())
}

/// Creates the cluster secret as the guide does, and copies it to the other hosts.
fn secret() -> String {
    let create = blocks("Adopt with the Debian package")[2];
    let copy =
        "for host in db2 db3; do cp -p /tmp/hosts/db1/lib/pgha.secret /tmp/hosts/$host/lib; done\n";
    on("db1", create) + copy
}

/// Waits until a host has the rows in a PostgreSQL that pgha runs.
fn wait_until_adopted(host: &str) -> String {
    format!("until_rows {host} 1000 '-h /var/lib/postgresql/pgha/run -p 5433'\n")
}

const SERVER: &str = "#root\npg_createcluster 15 main\npg_ctlcluster 15 main start";
const TABLE: &str = "psql -c 'CREATE TABLE kept AS SELECT generate_series(1, 1000) AS n'";

#[test]
fn one_server_is_adopted_extended_and_reverted() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("one_server_is_adopted_extended_and_reverted") {
        return Ok(());
    }
    let mut script = [HOSTS, &on("db1", SERVER), &on("db1", TABLE), &secret()].concat();
    let [inspect, stop, run, add, join] = blocks("Adopt a single server")[..] else {
        panic!("the guide has other steps");
    };
    for block in [inspect, stop, run, add] {
        script += &on("db1", block);
    }
    script += &on("db2", join);
    script += &on("db3", join);
    script += &wait_until_adopted("db2");
    script += &wait_until_adopted("db3");
    script += &on("db1", "pgha-ctl wait");
    let [stop, end, back, _of_made_data, roles, ..] = blocks("Revert to a plain server")[..] else {
        panic!("the guide has other steps");
    };
    script += &on("db1", stop);
    for host in ["db1", "db2", "db3"] {
        let ended =
            "while test -e /proc/$(cat /var/lib/postgresql/pgha/run/pgha.pid); do sleep 0.1; done";
        script += &on(host, &format!("{end}\n{ended}"));
    }
    script += &on("db1", back);
    script += "until_rows db1 1000 '-p 5432'\n";
    script += &on("db1", roles);
    run_with_installed_version(&script)
}

#[test]
fn a_primary_and_standby_are_adopted() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("a_primary_and_standby_are_adopted") {
        return Ok(());
    }
    let mut script = [HOSTS, &on("db1", SERVER), &secret()].concat();
    let open = "psql -c \"ALTER SYSTEM SET listen_addresses = '*'\" -c \"CREATE ROLE rep REPLICATION LOGIN PASSWORD 'rep'\"
                echo 'host replication rep 10.0.0.0/24 scram-sha-256' >> /etc/postgresql/15/main/pg_hba.conf
                pg_ctlcluster 15 main restart";
    script += &on("db1", open);
    let standby = "#root\npg_createcluster 15 main
                   rm -r /var/lib/postgresql/15/main
                   setpriv --reuid=postgres --regid=postgres --init-groups pg_basebackup -R -D /var/lib/postgresql/15/main \
                     -d 'host=10.0.0.1 user=rep password=rep'
                   touch /var/lib/postgresql/15/main/canary
                   pg_ctlcluster 15 main start";
    script += &on("db2", standby);
    script += &on("db1", TABLE);
    script += "until_rows db2 1000 '-p 5432'\n";
    let [stop, run] = blocks("Adopt a primary with standbys")[..] else {
        panic!("the guide has other steps");
    };
    script += &on("db1", stop);
    script += &on("db2", stop);
    for host in ["db1", "db2", "db3"] {
        script += &on(host, run);
    }
    script += &wait_until_adopted("db3");
    script += &wait_until_adopted("db2");
    script += &on("db1", "pgha-ctl wait");
    script += "test -e /tmp/hosts/db2/lib/15/main/canary\n";
    run_with_installed_version(&script)
}

/// The guide's commands name PostgreSQL 15.
fn run_with_installed_version(script: &str) -> anyhow::Result<()> {
    let major = plain::major()?;
    let script = script.replace("/15/", &format!("/{major}/"));
    run_isolated(&script.replace("cluster 15 ", &format!("cluster {major} ")))
}

const INSTALL: &str = include_str!("../../../docs/install.md");

/// Runs a script as root in a sandbox that adds only this build's binaries. All its processes are
/// killed when it exits.
pub(crate) fn run_isolated(script: &str) -> anyhow::Result<()> {
    let binaries = Binaries::find()?.pgha;
    let binaries = binaries.parent().expect("a directory");
    let machine = "ip link set lo up && mount --bind \"$PROGRAMS\" /mnt && mount -t tmpfs tmpfs /tmp && chmod 1777 /tmp \
                   && PATH=/mnt:$PATH && exec bash -euo pipefail -c \"$SCRIPT\"";
    let output = Command::new("unshare")
        .args([
            "--net",
            "--mount",
            "--mount-proc",
            "--pid",
            "--fork",
            "--kill-child",
        ])
        .args(["sh", "-c", machine])
        .env("PROGRAMS", binaries)
        .env("SCRIPT", script)
        .output()?;
    let printed = [&output.stdout[..], &output.stderr[..]].concat();
    let printed = String::from_utf8_lossy(&printed);
    anyhow::ensure!(output.status.success(), "{}:\n{printed}", output.status);
    Ok(())
}

#[test]
fn the_tour_works_when_it_is_pasted_as_a_whole() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("the_tour_works_when_it_is_pasted_as_a_whole") {
        return Ok(());
    }
    let blocks = INSTALL.split("```sh\n").skip(1);
    let mut blocks = blocks.filter_map(|rest| rest.split("```").next());
    let tour = blocks.find(|block| block.contains("pgha run"));
    let as_postgres =
        "exec setpriv --reuid=postgres --regid=postgres --init-groups bash -e <<'TOUR'";
    run_isolated(&format!("{as_postgres}\n{}\nTOUR", tour.expect("a tour")))
}

#[test]
fn the_tutorial_works() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("the_tutorial_works") {
        return Ok(());
    }
    let lines = include_str!("../../../docs/tutorial.md").lines();
    let mut commands = lines.filter_map(|line| line.strip_prefix("$ "));
    let demo = commands.next().expect("the command for the first terminal");
    let commands = commands.collect::<Vec<_>>().join("\n");
    run_isolated(&format!(
        "{demo} &
         until test -s /tmp/pgha-demo-0/env; do kill -0 $! && sleep 0.1 || exit; done
         set -x
         {commands}
         test \"$(psql -Atc 'SELECT count(*) FROM orders')\" = 1001"
    ))
}

#[test]
fn a_demo_shows_a_cluster_and_leaves_nothing() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("a_demo_shows_a_cluster_and_leaves_nothing") {
        return Ok(());
    }
    let [session, transaction] = [
        include_str!("../../../docs/keep-sessions.md"),
        include_str!("../../../docs/replay.md"),
    ]
    .map(|page| {
        let mut blocks = page
            .split("```sh\n")
            .skip(1)
            .filter_map(|rest| rest.split("```").next());
        blocks
            .find(|block| block.contains("PGHA_DEMO_PROXY"))
            .expect("a session with a switchover")
    });
    run_isolated(&format!(
        r#"umask 077 # as on hardened hosts
         export PGSERVICE=production PGSSLMODE=verify-full # of a server that the user works with
         session() {{ {session} }}
         transaction() {{ {transaction} }}
         check() {{
             test "$(psql -Atc 'SELECT 6 * 7')" = 42
             [[ $(session) = SET?5501?*550[23]?acme ]]
             pgha-ctl wait
             [[ $(transaction) = *COMMIT?tea ]]
             exit 3
         }}
         export -f session transaction check
         code=0
         # The reader of its output goes away, as `head` does.
         pgha demo -- bash -exc check | true || code=$?
         test $code = 3
         test -z "$(ls /tmp)"
         ! grep -lsE '^(pgha|postgres)$' /proc/[0-9]*/comm"#
    ))
}
