//! Tests the mapping of variables from typical PostDock and docker-pgrepl deployments.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::*;

const HOST: &str = "0b0fb5dec403";

/// A fake resolver in which `pgmaster` is this host, and other names are another host.
fn resolve(name: &str) -> Vec<IpAddr> {
    let last = match name {
        HOST | "pgmaster" => 2,
        "postgres" => return Vec::new(),
        _ => 3,
    };
    vec![[10, 0, 0, last].into()]
}

fn read(lines: &str) -> Option<Compat> {
    try_read(lines).expect("accepted")
}

fn try_read(lines: &str) -> anyhow::Result<Option<Compat>> {
    let lines = lines.lines().map(str::trim_start);
    let lines = lines.filter_map(|line| line.split_once(": "));
    let given = lines.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let variables = Variables::from(given.collect::<BTreeMap<_, _>>());
    let node = Node {
        variables: &variables,
        host: HOST,
        resolve: &resolve,
    };
    Compat::read(&node)
}

fn variable<'a>(compat: &'a Compat, name: &str) -> Option<&'a str> {
    compat.variables.get(name).map(String::as_str)
}

#[test]
fn a_plain_server_is_not_detected_as_legacy() {
    let common = "POSTGRES_PASSWORD: x\nNODE_NAME: worker-1\nLOG_LEVEL: verbose\nCLUSTER_NAME: k8s";
    assert_eq!(read(common), None);
}

#[test]
fn a_pgpool_without_backends_is_refused() {
    let refused = try_read("PCP_USER: pcp\nDB_USERS: app:secret").expect_err("refused");
    assert!(
        refused.to_string().contains("BACKENDS is not set"),
        "{refused}"
    );
}

#[test]
fn the_first_node_of_postdock_forms_the_cluster() {
    let first = read(
        "NODE_ID: 1
         NODE_NAME: node1
         CLUSTER_NODE_NETWORK_NAME: pgmaster
         PARTNER_NODES: pgmaster, pgslave1 ,pgslave3
         REPLICATION_PRIMARY_HOST: pgmaster
         NODE_PRIORITY: \"200\"
         CONFIGS_DELIMITER_SYMBOL: ;
         CONFIGS: listen_addresses:'*';max_replication_slots:5
         CLUSTER_NAME: orders
         LOG_LEVEL: DEBUG
         USE_REPLICATION_SLOTS: 0
         REPLICATION_USER: o'neill\r",
    );
    let first = first.expect("a node of PostDock");
    assert!(first.is_first);
    assert_eq!(first.peers, ["pgslave1", "pgslave3"]);
    assert_eq!(first.upstream, None);
    assert_eq!(first.priority.as_deref(), Some("200"));
    for (name, value) in [
        ("PGHA_NAME", "node1"),
        ("PGHA_CLUSTER", "orders"),
        ("PGHA_ADVERTISE", "pgmaster:7400"),
        ("PGHA_INITIAL", "use_slots=false"),
        ("PGHA_LOG_LEVEL", "debug"),
    ] {
        assert_eq!(variable(&first, name), Some(value), "{name}");
    }
    assert_eq!(variable(&first, "PGHA_JOIN"), None);
    assert_eq!(first.parameters.len(), 2);
    let sql = first.sql.expect("roles");
    assert!(sql.contains("'o''neill'"), "{sql}");
    let warnings = first.warnings.join("\n");
    assert!(
        warnings.contains("NODE_ID has no effect") && warnings.contains("REPLICATION_PASSWORD"),
        "{warnings}"
    );
}

#[test]
fn every_other_node_joins() {
    let partner = "CLUSTER_NODE_NETWORK_NAME: pgslave1\nPARTNER_NODES: pgmaster2,pgslave1\nREPLICATION_PRIMARY_HOST: pgmaster2";
    let below = "CLUSTER_NODE_NETWORK_NAME: pgslave2.db\nREPLICATION_PRIMARY_HOST: pgslave1";
    let pooler = "BACKENDS: 0:pgslave0:5432:1:/data:ALLOW_TO_FAILOVER, 1:pgslave1::::\nPCP_USER: x\nCONFIGS: num_init_children:250";
    for (lines, name, endpoints, upstream) in [
        (partner, "pgslave1", "pgmaster2:7400", None),
        (below, "pgslave2", "pgslave1:7400", Some("pgslave1")),
        (pooler, "pgpool", "pgslave0:7400,pgslave1:7400", None),
    ] {
        let node = read(lines).expect("a node of PostDock");
        assert!(!node.is_first, "{name}");
        assert_eq!(variable(&node, "PGHA_NAME"), Some(name));
        assert_eq!(variable(&node, "PGHA_JOIN"), Some(endpoints), "{name}");
        assert_eq!(node.upstream.as_deref(), upstream, "{name}");
    }
}

#[test]
fn a_primary_that_is_named_by_its_address_or_not_at_all_is_the_first() {
    for lines in [
        "REPLICATION_PRIMARY_HOST: pgmaster",
        "PARTNER_NODES: pgmaster,pgslave1",
        "CLUSTER_NODE_NETWORK_NAME: db1\nREPLICATION_PRIMARY_HOST: DB1",
    ] {
        assert!(read(lines).is_some_and(|node| node.is_first), "{lines}");
    }
}

#[test]
fn pgrepl_roles_are_mapped() {
    let primary = read("PGREPL_ROLE: PRIMARY\nPGREPL_TOKEN: t").expect("a primary");
    assert!(primary.is_first && primary.peers.is_empty());
    assert_eq!(variable(&primary, "PGHA_ADVERTISE"), Some("10.0.0.2:7400"));
    for (lines, endpoint) in [
        (
            "PGREPL_ROLE: standby\nPGREPL_MASTER_IP: 10.0.0.9\nPGREPL_MASTER_PORT: 5432",
            "10.0.0.9:7400",
        ),
        (
            "PGREPL_ROLE: STANDBY\nPOSTGRES_PORT_5432_TCP_ADDR: 172.17.0.2",
            "172.17.0.2:7400",
        ),
        ("PGREPL_ROLE: STANDBY", "postgres:7400"),
    ] {
        let standby = read(lines).expect("a standby");
        assert_eq!(
            variable(&standby, "PGHA_DISCOVER"),
            Some(endpoint),
            "{lines}"
        );
        assert_eq!(standby.role.as_deref(), Some("STANDBY"));
    }
}

#[test]
fn native_discovery_takes_precedence() {
    let node = read("PARTNER_NODES: a,b\nPGHA_DISCOVER: db:7400").expect("a node of PostDock");
    assert!(!node.is_first && node.peers.is_empty());
    assert_eq!(variable(&node, "PGHA_JOIN"), None);
    assert_eq!(variable(&node, "PGHA_CLUSTER"), None);
    assert!(
        node.password.is_empty(),
        "the cluster has a secret of its own"
    );
}
