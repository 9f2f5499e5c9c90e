//! An invalid configuration exits with code 2, prints one line with the key, its value and a hint,
//! and touches nothing.

use std::path::PathBuf;

use anyhow::Context;
use pgha_harness::account::Account;
use pgha_harness::binaries::Binaries;
use pgha_harness::scratch::Scratch;
use pgha_harness::startup_failure;
use pgha_harness::{Cluster, ClusterOptions, skip};

use crate::helpers::TIMEOUT;

struct Fixture {
    account: Account,
    pgha: PathBuf,
    scratch: Scratch,
}

impl Fixture {
    fn new() -> anyhow::Result<Self> {
        let account = Account::detect()?;
        let scratch = Scratch::new(&account)?;
        let pgha = Binaries::find()?.make_accessible(scratch.path())?.pgha;
        Ok(Self {
            account,
            pgha,
            scratch,
        })
    }

    /// Checks that `pgha run` with valid defaults plus these flags is refused and creates nothing.
    async fn assert_refused(&self, flags: &[&str], words: &[&str]) -> anyhow::Result<()> {
        let directory = self.scratch.path().join("data");
        let directory = directory.display().to_string();
        let mut arguments = vec!["run".to_owned()];
        for (flag, value) in [
            ("--name", "n1"),
            ("--data-dir", &directory),
            ("--listen", "127.0.0.1:7400"),
            ("--http-listen", "127.0.0.1:8008"),
            ("--proxy-rw", "127.0.0.1:5432"),
            ("--proxy-ro", "127.0.0.1:7432"),
            ("--pg-listen", "127.0.0.1:5433"),
        ] {
            if !flags.contains(&flag) {
                arguments.extend([flag.to_owned(), value.to_owned()]);
            }
        }
        arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let refusal = startup_failure::run(&self.account, &self.pgha, &arguments).await?;
        refusal
            .assert_refused(2, words)
            .with_context(|| format!("{flags:?}"))?;
        self.assert_untouched()
    }

    fn config(&self, text: &str) -> anyhow::Result<String> {
        let path = self.scratch.path().join("pgha.yaml");
        self.account.write_file(&path, text.as_bytes(), 0o644)?;
        Ok(path.display().to_string())
    }

    /// Checks that no data directory was created.
    fn assert_untouched(&self) -> anyhow::Result<()> {
        let there = self.scratch.path().join("data").exists();
        anyhow::ensure!(!there, "a refused start made its data directory");
        Ok(())
    }
}

#[tokio::test]
async fn invalid_flags_are_refused() -> anyhow::Result<()> {
    let fixture = Fixture::new()?;
    let peers = "n1=127.0.0.1:7400,n2=127.0.0.1:7401,n3=127.0.0.1:7402";
    let cases: &[(&[&str], &[&str])] = &[
        (&["--listen", "somewhere"], &["listen", "somewhere"]),
        (&["--listen", "127.0.0.1:99999"], &["listen", "99999"]),
        (&["--name", "two words"], &["name", "two words"]),
        (&["--cluster", "a/b"], &["cluster", "a/b"]),
        (&["--peers", "n1:7400"], &["peers", "n1:7400"]),
        (
            &["--pooler-listen", "127.0.0.1:6432"],
            &["pooler.mode", "session"],
        ),
        (
            &["--pg-server-hba", "host all all all ident"],
            &["server_hba", "ident"],
        ),
        (&["--peers", peers, "--name", "n4"], &["peers", "n4"]),
        (
            &[
                "--peers",
                "n1=127.0.0.1:7400,n2=127.0.0.1:7401,n2=127.0.0.1:7402",
            ],
            &["peers", "n2"],
        ),
        (
            &["--peers", "n1=127.0.0.1:7400,n2=127.0.0.1:7400"],
            &["peers", "127.0.0.1:7400"],
        ),
        (&["--listen", "0.0.0.0:7400"], &["advertise", "0.0.0.0"]),
        (&["--proxy-rw", "127.0.0.1:5433"], &["5433"]),
        (&["--initial", "lease_ms=500"], &["lease_ms", "500", "1010"]),
        (&["--initial", "lease_ms"], &["initial", "lease_ms"]),
        (&["--initial", "leas_ms=1500"], &["leas_ms"]),
        (&["--initial", "postgres.parameters.fsync=off"], &["fsync"]),
        (&["--initial", "postgres.parameters.port=1"], &["port"]),
        (&["--initial", "sync.mode=maybe"], &["sync.mode", "maybe"]),
        (
            &["--pg-superuser-password-file", "/nowhere/p"],
            &["superuser_password_file", "/nowhere/p"],
        ),
        (&["--config", "/nowhere/pgha.yaml"], &["/nowhere/pgha.yaml"]),
    ];
    for (flags, words) in cases {
        fixture.assert_refused(flags, words).await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_invalid_file_is_refused() -> anyhow::Result<()> {
    let fixture = Fixture::new()?;
    let cases: &[(&str, &[&str])] = &[
        (
            "proxy:\n  read_wrote: 127.0.0.1:1\n",
            &["read_wrote", "read_write"],
        ),
        ("clutser: main\n", &["clutser", "cluster"]),
        ("cluster: [a, b\n", &["pgha.yaml"]),
        ("witness: perhaps\n", &["witness", "perhaps"]),
        ("postgres:\n  hba: [\"nonsense\"]\n", &["hba", "nonsense"]),
    ];
    for (text, words) in cases {
        let path = fixture.config(text)?;
        let refused = fixture.assert_refused(&["--config", &path], words).await;
        refused.context(*text)?;
    }
    Ok(())
}

/// With `check-config`, which contacts no peer even if it accepts them.
#[tokio::test]
async fn remote_peers_need_a_secret() -> anyhow::Result<()> {
    let fixture = Fixture::new()?;
    for peers in [
        "--peers=n1=127.0.0.1:7400,n2=203.0.113.2:7400",
        "--join=203.0.113.2:7400",
    ] {
        let arguments = [
            "check-config",
            "--name=n1",
            "--listen=127.0.0.1:7400",
            peers,
        ]
        .map(str::to_owned);
        let refusal = startup_failure::run(&fixture.account, &fixture.pgha, &arguments).await?;
        refusal.assert_refused(2, &["203.0.113.2:7400", "pgha secret new", "insecure"])?;
    }
    Ok(())
}

#[tokio::test]
async fn check_config_reports_the_same_error() -> anyhow::Result<()> {
    let fixture = Fixture::new()?;
    let path = fixture.config("postgres:\n  hba: [\"host all all 127.0.0.1/32 sure\"]\n")?;
    let arguments = [
        "check-config",
        "--listen",
        "127.0.0.1:7400",
        "--config",
        &path,
    ];
    let arguments = arguments.map(str::to_owned);
    let refusal = startup_failure::run(&fixture.account, &fixture.pgha, &arguments).await?;
    refusal.assert_refused(2, &["hba", "sure"])
}

#[tokio::test]
async fn root_is_refused() -> anyhow::Result<()> {
    let fixture = Fixture::new()?;
    if !fixture.account.switches_user() {
        skip::report("root_is_refused", "this is not root");
        return Ok(());
    }
    let directory = fixture.scratch.path().join("data").display().to_string();
    let arguments = [
        "run",
        "--listen",
        "127.0.0.1:7400",
        "--data-dir",
        &directory,
    ];
    let refusal =
        startup_failure::run_as_caller(&fixture.pgha, &arguments.map(str::to_owned)).await?;
    refusal.assert_refused(2, &["root", "setpriv"])?;
    fixture.assert_untouched()
}

/// 0.2.0 stored `cluster: 2024_01` as 202401.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_was_stored_as_a_number_is_not_refused() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(1))?;
    for name in ["202401", "2024_01"] {
        cluster.members[0].set_flag("--cluster", name);
        cluster.members[0].start()?;
        cluster.wait_healthy(TIMEOUT).await?;
        cluster.members[0].stop(TIMEOUT).await?;
    }
    assert!(cluster.members[0].log_text().contains("cluster is 202401"));
    cluster.finish();
    Ok(())
}
