//! Compatibility with `docs/interface.txt`, and with the documentation of alerts, metrics and
//! security. The failover tests check the parts that need a cluster.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use pgha_harness::interface::BinaryRunner;
use pgha_harness::interface::{self, ObservedOutput};
use pgha_harness::options::Ports;
use pgha_harness::{Cluster, http, skip};
use serde_json::{Value, json};

#[test]
fn the_binaries_accept_all_released_inputs() -> anyhow::Result<()> {
    BinaryRunner::find()?.assert_inputs_accepted()
}

#[test]
fn the_exit_codes_are_those_of_the_release() -> anyhow::Result<()> {
    let mut ports = Ports::reserve()?;
    let closed = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.take()?));
    let mut observed = ObservedOutput::default();
    BinaryRunner::find()?.record_exit_codes(&mut observed, &closed.to_string())?;
    let printed = |line: &str| line.starts_with("exit ") || line.starts_with("json check-config ");
    observed.assert_compatible(|line| printed(line) && !interface::needs_cluster(line))
}

#[test]
fn the_list_is_sorted_and_names_everything_once() -> anyhow::Result<()> {
    let list = interface::guarantees()?;
    assert!(list.is_sorted_by(|one, other| one < other));
    let subjects = list.iter().map(|line| interface::split_line(line).0);
    let subjects: Vec<&str> = subjects.collect();
    assert!(
        subjects.is_sorted_by(|one, other| one != other),
        "{subjects:?}"
    );
    Ok(())
}

const RULES: &str = include_str!("../../../deploy/prometheus/pgha.rules.yml");
const DASHBOARD: &str = include_str!("../../../deploy/grafana/pgha.json");
const MONITORING_DOC: &str = include_str!("../../../docs/monitoring.md");

#[test]
fn every_alert_asks_for_metrics_that_exist_and_is_documented() -> anyhow::Result<()> {
    let unknown = http::unknown_metrics(RULES)?;
    ensure!(unknown.is_empty(), "there are no metrics {unknown:?}");
    let alerts = RULES
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    let mut alerts = alerts.peekable();
    alerts.peek().context("there are no alerts")?;
    for alert in alerts {
        ensure!(
            MONITORING_DOC.contains(&format!("| `{alert}` |")),
            "{alert} is not documented"
        );
    }
    Ok(())
}

#[test]
fn every_alert_links_to_the_manual_and_only_problems_are_critical() -> anyhow::Result<()> {
    for alert in RULES.split("- alert: ").skip(1) {
        let is_problem = alert.contains(r#"expr: pgha:findings{level="problem""#);
        ensure!(
            alert.contains("severity: critical") == is_problem,
            "{alert}"
        );
        let (_, link) = alert.split_once("runbook: ").context(alert)?;
        let (page, anchor) = link.trim().split_once('#').context(alert)?;
        let page =
            std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(page))?;
        let heading = format!("# {}\n", anchor.replace('-', " "));
        ensure!(page.to_lowercase().contains(&heading), "{link}");
    }
    Ok(())
}

/// Requires that `pgha-ctl check` is critical, and that the members' metrics fire a critical alert if they
/// last; or neither.
pub(crate) async fn assert_alerts_match_check(
    cluster: &Cluster,
    is_critical: bool,
) -> anyhow::Result<()> {
    let check = cluster.ctl().run(&["check"]).await?;
    ensure!((check.code == 2) == is_critical, "{check:?}");
    let mut series = Vec::new();
    for member in &cluster.members {
        let text = http::get(member.addresses.http, "/metrics").await?.body;
        let samples = text
            .lines()
            .filter(|it| !it.starts_with('#'))
            .chain(["up 1"]);
        for (name, value) in samples.filter_map(|it| it.rsplit_once(' ')) {
            let (name, labels) = name.split_once('{').unwrap_or((name, "}"));
            let name = format!(r#"{name}{{job="pgha",instance="{}",{labels}"#, member.name);
            series.push(json!({"series": name, "values": format!("{value}+0x3")}));
        }
    }
    let firing = r#"sgn(count(ALERTS{severity="critical",alertstate="firing"})) or vector(0)"#;
    let expected = json!({"labels": "{}", "value": u8::from(is_critical)});
    let test = json!({"expr": firing, "eval_time": "3m", "exp_samples": [expected]});
    let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/prometheus/pgha.rules.yml");
    let test = json!({"interval": "1m", "input_series": series, "promql_expr_test": [test]});
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(
        file.path(),
        json!({"rule_files": [rules], "tests": [test]}).to_string(),
    )?;
    promtool(
        "alerts_match_check",
        &["test", "rules", &file.path().to_string_lossy()],
    )
}

/// The texts of all fields with this name.
fn texts<'a>(value: &'a Value, name: &str, found: &mut Vec<&'a str>) {
    match value {
        Value::Object(fields) => {
            for (field, value) in fields {
                found.extend(value.as_str().filter(|_| field == name));
                texts(value, name, found);
            }
        }
        Value::Array(values) => values.iter().for_each(|value| texts(value, name, found)),
        _ => {}
    }
}

#[test]
fn every_panel_asks_for_metrics_that_exist() -> anyhow::Result<()> {
    let dashboard: Value = serde_json::from_str(DASHBOARD)?;
    let mut expressions = Vec::new();
    texts(&dashboard["panels"], "expr", &mut expressions);
    let panels = dashboard["panels"].as_array().context("no panels")?;
    let graphs = panels.iter().filter(|panel| panel["type"] != "row");
    ensure!(
        expressions.len() >= graphs.count(),
        "a panel asks for nothing"
    );
    texts(&dashboard["annotations"], "expr", &mut expressions);
    texts(&dashboard["templating"], "definition", &mut expressions);
    for expression in &expressions {
        let unknown = http::unknown_metrics(expression)?;
        ensure!(unknown.is_empty(), "there are no metrics {unknown:?}");
        ensure!(expression.contains("pg"), "no metric in `{expression}`");
        let mut groups = expression.split(" by (").skip(1);
        ensure!(
            groups.all(|it| it.starts_with("cluster")),
            "`{expression}` merges clusters"
        );
    }
    // Rules are the one place where promtool reads expressions without a server.
    expressions.retain(|expression| !expression.starts_with("label_values("));
    let rules = expressions.iter().enumerate().map(|(number, expression)| {
        let expression = expression.replace("$__rate_interval", "1m");
        let expression = expression.replace("$__interval", "1m");
        json!({"record": format!("panel:{number}"), "expr": expression})
    });
    let rules = json!({"groups": [{"name": "panels", "rules": rules.collect::<Vec<_>>()}]});
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), rules.to_string())?;
    let path = file.path().to_string_lossy();
    promtool(
        "every_panel_asks_for_metrics_that_exist",
        &["check", "rules", &path],
    )
}

/// Runs promtool in the rules directory, or reports a skip if it is not installed.
fn promtool(test: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/prometheus");
    let mut promtool = Command::new("promtool");
    match promtool.current_dir(directory).args(arguments).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            skip::report(test, "promtool is not installed");
        }
        Err(error) => return Err(error.into()),
        Ok(done) => {
            let stderr = String::from_utf8_lossy(&done.stderr);
            ensure!(done.status.success(), "{stderr}");
        }
    }
    Ok(())
}

#[test]
fn alerts_fire_when_they_should() -> anyhow::Result<()> {
    let arguments = ["test", "rules", "pgha.test.yml"];
    promtool("alerts_fire_when_they_should", &arguments)
}

const MANUAL: &str = include_str!("../../../docs/reference/security-tests.md");

fn sources(directory: &Path, text: &mut String) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            sources(&path, text)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            text.push_str(&std::fs::read_to_string(&path)?);
        }
    }
    Ok(())
}

/// The manual must not cite a test that has been renamed.
#[test]
fn each_documented_guarantee_has_a_test() -> anyhow::Result<()> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut code = String::new();
    for directory in [here.to_owned(), here.with_file_name("crates")] {
        sources(&directory, &mut code)?;
    }
    let rows = MANUAL.lines().filter(|line| line.starts_with("| "));
    let guarantees: Vec<&str> = rows.skip(1).collect();
    assert!(!guarantees.is_empty());
    for guarantee in guarantees {
        let (_, tests) = guarantee
            .trim_end_matches(" |")
            .rsplit_once(" | ")
            .expect("two columns");
        for test in tests.split(", ").map(|test| test.trim_matches('`')) {
            assert!(
                code.contains(&format!("fn {test}()")),
                "there is no test {test}"
            );
        }
    }
    Ok(())
}
