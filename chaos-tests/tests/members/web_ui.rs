//! The web UI at `/ui` in a real browser: what it shows, and that it follows the cluster without a
//! reload.

use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use pgha_harness::member::Component;
use pgha_harness::{Cluster, wait};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::helpers::{set, skip_if_missing};

/// Chromium's path on Debian.
const CHROMIUM: &str = "/usr/bin/chromium";
/// Starts Chromium with its DevTools protocol on file descriptors 3 and 4.
const START: &str = r#"exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null"#;
const TIMEOUT: Duration = Duration::from_secs(30);

/// A browser with one tab, killed when dropped.
struct Browser {
    _process: Child,
    requests: ChildStdin,
    responses: BufReader<ChildStdout>,
    last_id: u64,
    page: Value,
}

impl Browser {
    async fn open(cluster: &Cluster, address: &str) -> anyhow::Result<Self> {
        let home = cluster.scratch.path().join("browser");
        let mut command = Command::from(cluster.account.command("sh", None));
        command.args(["-c", START, CHROMIUM, "--headless=new", "--disable-gpu"]);
        // Containers mostly forbid the namespaces that the sandbox is made of.
        command.args(["--no-sandbox", "--disable-dev-shm-usage", "--no-first-run"]);
        let quiet = [
            "--disable-background-networking",
            "--disable-component-update",
        ];
        command.args(quiet);
        command.arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1");
        command.arg(format!("--user-data-dir={}", home.display()));
        command.args(["--remote-debugging-pipe", "about:blank"]);
        command.env("HOME", &home).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.stderr(Stdio::null()).spawn()?;
        let mut browser = Self {
            requests: process.stdin.take().context("piped")?,
            responses: BufReader::new(process.stdout.take().context("piped")?),
            _process: process,
            last_id: 0,
            page: Value::Null,
        };
        let page = browser.call("Target.createTarget", json!({"url": address}));
        let page = json!({"targetId": page.await?["targetId"], "flatten": true});
        let page = browser.call("Target.attachToTarget", page).await?;
        browser.page = page["sessionId"].clone();
        Ok(browser)
    }

    async fn call(&mut self, method: &str, parameters: Value) -> anyhow::Result<Value> {
        self.last_id += 1;
        let mut request = json!({"id": self.last_id, "method": method, "params": parameters});
        if self.page != Value::Null {
            request["sessionId"] = self.page.clone();
        }
        self.requests
            .write_all(format!("{request}\0").as_bytes())
            .await?;
        loop {
            let mut answer = Vec::new();
            let read = self.responses.read_until(0, &mut answer);
            timeout(TIMEOUT, read)
                .await
                .context("the browser hangs")??;
            anyhow::ensure!(answer.pop() == Some(0), "the browser has ended");
            let answer: Value = serde_json::from_slice(&answer)?;
            if answer["id"] == self.last_id {
                anyhow::ensure!(answer["error"].is_null(), "{method}: {answer}");
                return Ok(answer["result"].clone());
            }
        }
    }

    /// Waits until an expression is true on the page.
    async fn wait(&mut self, expression: &str) -> anyhow::Result<()> {
        let browser = tokio::sync::Mutex::new(self);
        wait::until(expression, TIMEOUT, || async {
            let mut browser = browser.lock().await;
            let parameters = json!({"expression": expression});
            let result = browser.call("Runtime.evaluate", parameters).await?;
            if result["result"]["value"] == true {
                return Ok(());
            }
            let parameters = json!({"expression": "document.body.innerText"});
            let shown = browser.call("Runtime.evaluate", parameters).await?;
            anyhow::bail!("the page shows {}", shown["result"]["value"])
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_web_ui_follows_the_cluster_without_a_reload() -> anyhow::Result<()> {
    if skip_if_missing("the_web_ui_follows_the_cluster_without_a_reload", CHROMIUM) {
        return Ok(());
    }
    let mut cluster = Cluster::start(1).await?;
    let address = format!("http://{}/ui", cluster.member("n1")?.addresses.http);
    let mut browser = Browser::open(&cluster, &address).await?;
    let shows = |id: &str, text: &str| {
        format!("document.getElementById('{id}')?.innerText.includes('{text}') === true")
    };
    browser.wait(&shows("primary", "n1 is primary")).await?;
    browser.wait(&shows("members", "n1\\tprimary")).await?;
    browser.wait("window.isFirstLoad = true").await?;

    set(
        &cluster,
        &["postgres.parameters.log_line_prefix=<b>%m</b> "],
    )
    .await?;
    browser.wait(&shows("changed", "<b>%m</b>")).await?;
    let is_text = "window.isFirstLoad && document.querySelector('b') === null";
    browser.wait(is_text).await?;

    cluster.member_mut("n1")?.kill(Component::Node)?;
    let silence = shows("silence", "n1 is unreachable");
    browser.wait(&silence).await?;
    cluster.finish();
    Ok(())
}
