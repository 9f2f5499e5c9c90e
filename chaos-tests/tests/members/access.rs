//! Authentication and authorization, with the cluster's secret or with certificates from a team's
//! own CA.

use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use pgha_harness::account::Account;
use pgha_harness::binaries::Binaries;
use pgha_harness::scratch::Scratch;
use pgha_harness::secret_leaks;
use pgha_harness::{Cluster, ClusterOptions, wait};
use pgha_proto::v1;
use pgha_proto::v1::admin_client::AdminClient;
use rcgen::string::Ia5String;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};
use tonic::Code;

use crate::helpers::{
    TIMEOUT, assert_prints, assert_settings_refused, others, path_string, primary_first, set,
    start_load, until_logged, until_prints, until_value,
};

pub(crate) const SECRET_FLAG: &str = "--secret-file";

/// A file with a new secret, as an operator makes it.
pub(crate) fn new_secret(
    directory: &Path,
    name: &str,
    account: &Account,
) -> anyhow::Result<PathBuf> {
    let output = Command::new(Binaries::find()?.pgha)
        .args(["secret", "new"])
        .output()?;
    anyhow::ensure!(output.status.success(), "{output:?}");
    let file = directory.join(name);
    account.write_file(&file, &output.stdout, 0o600)?;
    Ok(file)
}

/// A cluster whose members get the secret by a variable.
pub(crate) async fn start_with_variable(options: ClusterOptions) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::prepare(options)?;
    let secret = new_secret(cluster.scratch.path(), "secret", &cluster.account)?;
    let secret = std::fs::read_to_string(secret)?.trim().to_owned();
    for member in &mut cluster.members {
        let variable = ("PGHA_SECRET".to_owned(), secret.clone());
        member.environment.push(variable);
        member.start()?;
    }
    cluster.wait_healthy(TIMEOUT).await?;
    Ok(cluster)
}

/// Checks each member's response to an unauthenticated caller.
pub(crate) async fn assert_anonymous_status(
    cluster: &Cluster,
    expected: Option<Code>,
) -> anyhow::Result<()> {
    for member in &cluster.members {
        let address = format!("http://{}", member.addresses.raft);
        let mut admin = AdminClient::connect(address).await?;
        let answer = admin.status(v1::StatusRequest {}).await;
        let code = answer.err().map(|refusal| refusal.code());
        anyhow::ensure!(code == expected, "{} answers {code:?}", member.name);
    }
    Ok(())
}

/// Checks that this process may ask each member without credentials, and another OS user may not.
async fn assert_only_the_owner_is_accepted(cluster: &Cluster) -> anyhow::Result<()> {
    const NOBODY: u32 = 65534;
    assert_anonymous_status(cluster, None).await?;
    if !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    // The other user may not enter the build directory.
    let directory = tempfile::tempdir()?;
    std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o755))?;
    let ctl = directory.path().join("pgha-ctl");
    pgha_harness::process::run_ok(Command::new("cp").arg(&cluster.binaries.pgha_ctl).arg(&ctl))?;
    for member in &cluster.members {
        let endpoint = member.addresses.raft.to_string();
        let mut status = Command::new(&ctl);
        status.args(["--endpoint", &endpoint, "status"]);
        let output = status.env_clear().uid(NOBODY).gid(NOBODY).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(error.contains("root"), "{}: {output:?}", member.name);
    }
    Ok(())
}

/// Whether both replicas stream by TLS.
async fn wait_for_replication_tls(cluster: &Cluster, expected: bool) -> anyhow::Result<()> {
    wait::until("encrypted replication", TIMEOUT, || async {
        let primary = cluster.direct(&cluster.primary().await?)?;
        let by_tls =
            "SELECT count(*) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) WHERE ssl";
        let by_tls: i64 = primary.value(by_tls).await?;
        anyhow::ensure!((by_tls == 2) == expected, "{by_tls} streams have TLS");
        Ok(())
    })
    .await
}

/// With channel binding, an impostor at the primary's address cannot relay the password proof
/// through its own connection.
async fn assert_channel_binding(cluster: &Cluster) -> anyhow::Result<()> {
    for name in others(cluster, &cluster.primary().await?) {
        let how = "SELECT conninfo FROM pg_stat_wal_receiver";
        let how: String = cluster.direct(&name)?.value(how).await?;
        anyhow::ensure!(how.contains("channel_binding=require"), "{name}: {how}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_is_added_under_load() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    wait_for_replication_tls(&cluster, false).await?;
    let secret = new_secret(cluster.scratch.path(), "secret", &cluster.account)?;
    let close = ["require_secret=true"];
    let load = start_load(cluster.read_write_except(&[])?, 0).await?;
    let [primary, one, other] = primary_first(&cluster).await?;
    let mut changes = 0;
    // The primary goes last, as in the manual.
    for name in [&one, &other, &primary] {
        assert_settings_refused(&cluster, &close, &["secret"]).await?;
        assert_only_the_owner_is_accepted(&cluster).await?;
        let member = cluster.member_mut(name)?;
        member.set_flag(SECRET_FLAG, &path_string(&secret));
        member.stop(TIMEOUT).await?;
        if *name == primary {
            cluster.wait_primary_other_than(name, TIMEOUT).await?;
            changes = cluster.history().await?.len();
        }
        cluster.member_mut(name)?.start()?;
        cluster.wait_grant_after_restart(name, TIMEOUT).await?;
        cluster.wait_healthy(TIMEOUT).await?;
    }

    // Connections between members are closed and reopened, which must not cost a lease.
    wait::until("pgha closes the cluster", TIMEOUT, || {
        assert_anonymous_status(&cluster, Some(Code::Unauthenticated))
    })
    .await?;
    // A row each 10 ms: longer than two leases.
    load.wait_for_rows(400, TIMEOUT).await?;
    wait_for_replication_tls(&cluster, true).await?;
    assert_eq!(cluster.history().await?.len(), changes, "a lease was lost");
    load.stop().await?;

    // The requirement applies at the next start, even before the Raft store is read.
    let member = cluster.member_mut(&one)?;
    member.stop(TIMEOUT).await?;
    member.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    assert_anonymous_status(&cluster, Some(Code::Unauthenticated)).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_secret_authenticates_and_never_leaks() -> anyhow::Result<()> {
    let account = Account::detect()?;
    let files = Scratch::new(&account)?;
    let secret = new_secret(files.path(), "secret", &account)?;
    let options = secret_leaks::with_verbose_logging(ClusterOptions::new(3))
        .flag(SECRET_FLAG, &path_string(&secret));
    let mut cluster = Cluster::prepare(options)?;
    let processes = secret_leaks::watch(cluster.scratch.path());
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    assert_anonymous_status(&cluster, Some(Code::Unauthenticated)).await?;
    wait_for_replication_tls(&cluster, true).await?;
    assert_channel_binding(&cluster).await?;
    check_role_permissions(&cluster, &secret, files.path()).await?;
    secret_leaks::assert_only_postgres_dumps_core(&cluster)?;
    check_clone_with_unusual_settings(&cluster, files.path()).await?;

    let old = std::fs::read(&secret)?;
    check_secret_rotation(&mut cluster, &secret, &old, files.path()).await?;

    for name in cluster.names() {
        let _logged: i32 = cluster.direct(&name)?.value("SELECT 1").await?;
    }
    let new = std::fs::read_to_string(&secret)?;
    let old = String::from_utf8(old)?;
    assert_ne!(new, old);
    for text in secret_leaks::exposed_texts(&cluster, processes).await? {
        text.assert_no_leak(new.trim())?;
        text.assert_no_leak(old.trim())?;
    }
    cluster.finish();
    Ok(())
}

/// PostgreSQL and its clients accept these settings, so cloning must work with them too.
async fn check_clone_with_unusual_settings(
    cluster: &Cluster,
    directory: &Path,
) -> anyhow::Result<()> {
    let openssl = |arguments: &str| {
        let made = Command::new("openssl")
            .args(arguments.split(' '))
            .current_dir(directory)
            .output()?;
        anyhow::ensure!(made.status.success(), "{made:?}");
        anyhow::Ok(())
    };
    openssl("req -x509 -newkey ed25519 -nodes -subj /CN=db -keyout ed.key -out ed.crt")?;
    // Without extensions, as in the manual of PostgreSQL: X.509 version 1.
    openssl("ecparam -name secp521r1 -genkey -noout -out v1.key")?;
    openssl("req -new -key v1.key -subj /CN=db -out v1.csr")?;
    openssl("x509 -req -in v1.csr -signkey v1.key -out v1.crt")?;
    let settings = |name: &str| {
        let path = |end: &str| directory.join(format!("{name}.{end}"));
        let (certificate, key) = (path("crt"), path("key"));
        cluster.account.chown(&certificate)?;
        cluster.account.chown(&key)?;
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600))?;
        let parameters = [
            "ssl=on".to_owned(),
            format!("ssl_cert_file={}", path_string(&certificate)),
            format!("ssl_key_file={}", path_string(&key)),
            "ssl_max_protocol_version=TLSv1.2".to_owned(),
            "temp_file_limit=0".to_owned(),
        ];
        anyhow::Ok(parameters.map(|one| format!("postgres.parameters.{one}")))
    };
    assert_settings_refused(cluster, &settings("ed")?, &["ed.crt", "ED25519"]).await?;
    // TLS is on in this cluster, so a certificate is checked and used without `ssl=on` too.
    assert_settings_refused(cluster, &settings("ed")?[1..], &["ed.crt", "ED25519"]).await?;
    let missing = ["postgres.parameters.ssl_cert_file=/nowhere/db.crt"];
    assert_settings_refused(cluster, &missing, &["/nowhere/db.crt"]).await?;
    set(cluster, &settings("v1")?[1..]).await?;
    let used =
        "SELECT current_setting('ssl') = 'on' AND current_setting('ssl_cert_file') LIKE '%/v1.crt'";
    until_value(&cluster.direct("n1")?, used, &true).await?;
    set(cluster, &settings("v1")?).await?;
    let [_, replica] = primary_first(cluster).await?;
    cluster.ctl().run_ok(&["reinit", &replica, "--yes"]).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    Ok(())
}

/// A member that was down keeps the old secret. It is locked out, the others continue, and both
/// sides report it.
async fn check_secret_rotation(
    cluster: &mut Cluster,
    secret: &Path,
    old: &[u8],
    directory: &Path,
) -> anyhow::Result<()> {
    let left_behind = directory.join("old");
    cluster.account.write_file(&left_behind, old, 0o600)?;
    let [primary, name] = primary_first(cluster).await?;
    let changes = cluster.history().await?.len();
    let ctl = cluster.ctl();
    let rotate = ["secret", "rotate", "--yes"];
    assert_prints(&ctl, &["secret", "rotate", "--dry-run"], &["n1, n2, n3"]).await?;
    cluster.member_mut(&name)?.stop(TIMEOUT).await?;
    wait::until("a refusal", TIMEOUT, || async {
        let refused = ctl.run(&rotate).await?;
        refused.assert_refused(1, &[&name, "--without"])
    })
    .await?;
    let without = [&rotate[..], &["--without", &name]].concat();
    assert_prints(&ctl, &without, &["the cluster secret was rotated"]).await?;
    let viewer = path_string(&directory.join("viewer"));
    wait::until("the end of the old identities", TIMEOUT, || async {
        let refused = ctl.run(&["--identity", &viewer, "status"]).await?;
        refused.assert_refused(3, &["a different cluster secret"])
    })
    .await?;

    let member = cluster.member_mut(&name)?;
    member.set_flag(SECRET_FLAG, &path_string(&left_behind));
    member.start()?;
    until_logged(member, "a different cluster secret").await?;
    cluster.read_write(&primary)?.run("SELECT 1").await?;
    // The member reloads its secret file automatically.
    cluster
        .account
        .write_file(&left_behind, &std::fs::read(secret)?, 0o600)?;
    cluster.wait_healthy(TIMEOUT).await?;
    assert_eq!(cluster.history().await?.len(), changes, "a lease was lost");
    Ok(())
}

/// Only an administrator sees a parameter that is not known to be harmless.
async fn check_redaction(cluster: &Cluster, viewer: &str) -> anyhow::Result<()> {
    let (ctl, member) = (cluster.ctl(), cluster.member("n1")?);
    let values = [
        "postgres.parameters.app.pepper=hunter2",
        "postgres.parameters.work_mem=7MB",
    ];
    set(cluster, &values).await?;
    until_prints(&ctl, &["settings", "show"], &["hunter2"]).await?;
    let mut texts = Vec::new();
    for command in [
        &["settings", "show"][..],
        &["events"],
        &["events", "--output", "json"],
    ] {
        texts.push(
            ctl.run_ok(&[&["--identity", viewer], command].concat())
                .await?
                .stdout,
        );
    }
    for path in ["/config", "/ui/data"] {
        texts.push(
            pgha_harness::http::get(member.addresses.http, path)
                .await?
                .body,
        );
    }
    for text in texts {
        anyhow::ensure!(text.contains("7MB") && !text.contains("hunter2"), "{text}");
    }
    let mode = std::os::unix::fs::MetadataExt::mode(&member.raft_directory().metadata()?);
    assert_eq!(mode & 0o777, 0o700);
    Ok(())
}

async fn check_role_permissions(
    cluster: &Cluster,
    secret: &Path,
    directory: &Path,
) -> anyhow::Result<()> {
    let ctl = cluster.ctl();
    let new = |role: &str| path_string(&directory.join(role));
    for role in ["viewer", "operator"] {
        let secret = ["--secret-file", &path_string(secret)];
        let identity = ["identity", "new", "--name", "ann", "--role", role];
        let file = ["--file", &new(role)];
        ctl.run_ok(&[&secret[..], &identity, &file].concat())
            .await?;
    }
    let (viewer, operator) = (new("viewer"), new("operator"));
    ctl.run_ok(&["--identity", &viewer, "status"]).await?;
    check_redaction(cluster, &viewer).await?;
    let pause = ctl.run(&["--identity", &viewer, "pause"]).await?;
    pause.assert_refused(1, &["ann", "viewer", "operator"])?;
    ctl.run_ok(&["--identity", &operator, "pause"]).await?;
    ctl.run_ok(&["--identity", &operator, "resume"]).await?;
    let add = ["--identity", &operator, "member", "add", "n9"];
    ctl.run(&add)
        .await?
        .assert_refused(1, &["operator", "admin"])?;
    let switch = ["--identity", &operator, "switchover", "--yes"];
    ctl.run_ok(&switch).await?;
    let signature = "ann (operator) at 127.0.0.1";
    assert_prints(&ctl, &["events"], &[signature]).await?;
    assert_prints(&ctl, &["history"], &[signature]).await?;
    cluster.wait_healthy(TIMEOUT).await?;

    ctl.run_ok(&["identity", "revoke", "ann"]).await?;
    wait::until("a refusal", TIMEOUT, || async {
        let refused = ctl.run(&["--identity", &viewer, "status"]).await?;
        refused.assert_refused(1, &["ann", "revoked"])
    })
    .await?;
    ctl.run_ok(&["identity", "unrevoke", "ann"]).await?;
    Ok(())
}

const DAY: Duration = Duration::from_secs(24 * 3600);
const TOKEN: &str = "a-token-of-the-test";

struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> anyhow::Result<Self> {
        let (key, mut params) = (KeyPair::generate()?, CertificateParams::default());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // With the same name as its certificates, they would appear self-signed.
        params
            .distinguished_name
            .push(DnType::CommonName, "authority");
        let pem = params.self_signed(&key)?.pem();
        let issuer = Issuer::new(params, key);
        Ok(Self { pem, issuer })
    }

    /// Certificate and key, PEM.
    fn issue(&self, params: &CertificateParams) -> anyhow::Result<(String, String)> {
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok((certificate.pem(), key.serialize_pem()))
    }
}

/// What `openssl` gets from a port whose certificate it checks.
fn https(address: SocketAddr, authority: &Path, request: &str) -> anyhow::Result<String> {
    let mut client = Command::new("openssl")
        .args(["s_client", "-quiet", "-verify_return_error", "-verify_ip"])
        .arg(address.ip().to_string())
        .args(["-connect", &address.to_string(), "-CAfile"])
        .arg(authority)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let mut input = client.stdin.take().expect("piped");
    write!(input, "{request}\r\nHost: n1\r\nConnection: close\r\n\r\n")?;
    let output = client.wait_with_output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_take_the_place_of_the_secret() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(3))?;
    let (authority, account) = (Authority::new()?, cluster.account.clone());
    let directory = cluster.scratch.path().to_owned();
    let write = |name: &str, text: &str| {
        let path = directory.join(name);
        account.write_file(&path, text.as_bytes(), 0o600)?;
        anyhow::Ok(path_string(&path))
    };
    let (root, token) = (write("ca.crt", &authority.pem)?, write("token", TOKEN)?);
    let now = SystemTime::now();
    for member in &mut cluster.members {
        let names = [member.name.clone(), "127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(names)?;
        if member.name == "n2" {
            // Its renewal failed, and nothing but a warning may come of it.
            params.not_before = (now - DAY * 90).into();
            params.not_after = (now - DAY).into();
        }
        let (certificate, key) = authority.issue(&params)?;
        let certificate = write(&format!("{}.crt", member.name), &certificate)?;
        let key = write(&format!("{}.key", member.name), &key)?;
        for (flag, value) in [
            ("--tls-ca-file", &root),
            ("--tls-cert-file", &certificate),
            ("--tls-key-file", &key),
            ("--http-token-file", &token),
            ("--http-tls", &"true".to_owned()),
        ] {
            member.set_flag(flag, value);
        }
        member.start()?;
    }
    cluster.wait_healthy(TIMEOUT).await?;
    assert_anonymous_status(&cluster, Some(Code::Unauthenticated)).await?;
    assert_prints(&cluster.ctl(), &["status"], &["tls.cert_file expired"]).await?;

    let mut ann = CertificateParams::default();
    let uri = Ia5String::try_from("pgha:viewer/ann")?;
    ann.subject_alt_names.push(SanType::URI(uri));
    let (certificate, key) = authority.issue(&ann)?;
    let ann = write("ann.identity", &[certificate, key, authority.pem].concat())?;
    let ctl = cluster.ctl();
    ctl.run_ok(&["--identity", &ann, "status"]).await?;
    let pause = ctl.run(&["--identity", &ann, "pause"]).await?;
    pause.assert_refused(1, &["ann", "viewer", "operator"])?;

    let port = cluster.member("n1")?.addresses.http;
    let ask = |request: &str| https(port, Path::new(&root), request);
    assert!(ask("GET /health HTTP/1.1")?.starts_with("HTTP/1.1 200"));
    assert!(ask("GET /metrics HTTP/1.1")?.starts_with("HTTP/1.1 401"));
    let metrics = format!("GET /metrics HTTP/1.1\r\nAuthorization: Bearer {TOKEN}");
    let metrics = ask(&metrics)?;
    let end = "\npgha_certificate_end_timestamp_seconds ";
    assert!(metrics.contains(end), "{metrics}");
    cluster.finish();
    Ok(())
}

/// Root on a member's host is authenticated only on that member's loopback address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bundle_without_credentials_has_the_status_of_every_member() -> anyhow::Result<()> {
    let mut options = ClusterOptions::new(2).in_namespaces();
    options.secret = true;
    let mut cluster = Cluster::prepare(options)?;
    let port = cluster.members[0].addresses.raft.port();
    cluster.members[0].set_flag("--listen", &format!("0.0.0.0:{port}"));
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    let mut ctl = cluster.ctl().with_endpoint(&format!("127.0.0.1:{port}"));
    (ctl.namespace, ctl.secret) = (cluster.members[0].namespace.clone(), None);
    let archive = path_string(&cluster.scratch.path().join("bundle.tar.gz"));
    let written: serde_json::Value = ctl.json(&["bundle", &archive]).await?;
    assert_eq!(written["missing"], serde_json::json!([]), "{written}");
    let unpack = ["-xzOf", &archive, "--wildcards", "*/status-n2.json"];
    let status = Command::new("tar").args(unpack).output()?.stdout;
    let status: serde_json::Value = serde_json::from_slice(&status)?;
    assert_eq!(status["answered_by"], "n2");
    cluster.finish();
    Ok(())
}
