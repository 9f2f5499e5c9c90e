//! PostDock's `BACKENDS`: `number:host:port:weight:data_directory:flag` for each node, separated by
//! commas.

use std::collections::BTreeMap;

use anyhow::Context as _;

#[derive(Debug, Default)]
pub(super) struct Backends {
    pub(super) hosts: Vec<String>,
    /// The tag `no_load_balance` of each host: true for weight 0.
    pub(super) no_load_balance: BTreeMap<String, bool>,
    /// A warning for each value that has no effect.
    pub(super) warnings: Vec<String>,
}

pub(super) fn parse(text: &str) -> anyhow::Result<Backends> {
    let mut backends = Backends::default();
    let mut weights = Vec::new();
    for entry in text.split(',').filter(|entry| !entry.trim().is_empty()) {
        let field = |index| {
            entry
                .split(':')
                .nth(index)
                .map(str::trim)
                .filter(|it| !it.is_empty())
        };
        let mut ignore = |what: String, why: &str| {
            backends
                .warnings
                .push(format!("{what} in BACKENDS has no effect: {why}"));
        };
        let Some(host) = field(1) else {
            ignore(format!("{entry:?}"), "expected NUMBER:HOST");
            continue;
        };
        if let Some(port) = field(2).filter(|port| *port != "5432") {
            ignore(
                format!("port {port} of {host}"),
                "each node reports its own ports",
            );
        }
        if let Some(flag) = field(5).filter(|flag| *flag != "ALLOW_TO_FAILOVER") {
            ignore(
                format!("flag {flag} of {host}"),
                "clients always follow the elected primary. NODE_PRIORITY=0 on a node prevents its promotion",
            );
        }
        let weight = field(3).unwrap_or("1");
        let number = weight.parse::<f64>().ok().filter(|number| *number >= 0.0);
        let number = number.with_context(|| {
            format!("pgha: weight {weight:?} of {host} in BACKENDS is invalid: expected a number of at least 0")
        })?;
        if number > 0.0 {
            weights.push((number.to_bits(), format!("{host}={weight}")));
        }
        backends
            .no_load_balance
            .insert(host.to_owned(), number <= 0.0);
        backends.hosts.push(host.to_owned());
    }
    if weights.windows(2).any(|pair| pair[0].0 != pair[1].0) {
        let weights: Vec<String> = weights.into_iter().map(|(_, text)| text).collect();
        backends.warnings.push(format!(
            "the ratio of the weights in BACKENDS ({}) has no effect: port 7432 balances sessions evenly over the replicas with a \
             weight above 0",
            weights.join(", ")
        ));
    }
    Ok(backends)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_is_honoured_or_warned_about() {
        let plain = parse("0:a:5432:1.0:/data:ALLOW_TO_FAILOVER, 1:b::::,2:c::0,").expect("valid");
        assert_eq!(plain.hosts, ["a", "b", "c"]);
        assert!(plain.no_load_balance.into_values().eq([false, false, true]));
        assert_eq!(plain.warnings, [""; 0]);
        let other = parse("0:a:6000:3::DISALLOW_TO_FAILOVER,1:b,c").expect("valid");
        let warnings = other.warnings.join("\n");
        for part in [
            "port 6000 of a",
            "DISALLOW_TO_FAILOVER of a",
            "a=3, b=1",
            "\"c\"",
        ] {
            assert!(warnings.contains(part), "{warnings}");
        }
        assert!(parse("0:a::-1").is_err() && parse("0:a::NaN").is_err());
    }
}
