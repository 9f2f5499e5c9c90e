use proptest::prelude::*;

use super::*;

fn network(text: &str) -> IpNet {
    text.parse().expect("a network")
}

/// Whether the rule's alias blocks match the client's alias.
fn rule_matches(
    aliases: &AliasMap,
    rule: &Clients,
    client: Option<IpAddr>,
    name: Option<&str>,
) -> bool {
    let address = aliases.alias_for(client, name);
    let blocks = aliases.blocks_for(rule);
    blocks.into_iter().any(|block| block.contains(address))
}

#[test]
fn names_match_hosts_and_domains() {
    let named = |name: &str| Clients::Named(name.to_owned());
    let rules = [".example.org", "db.example.org", ".db.example.org", "db"].map(named);
    let aliases = AliasMap::new(AliasRange::default(), &rules).expect("few");
    let client = Some("10.0.0.1".parse().expect("an address"));
    for (name, expected) in [
        ("DB.example.org", [true, true, false, false]),
        ("x.db.example.org", [true, false, true, false]),
        ("xdb.example.org", [true, false, false, false]),
        ("example.org", [false; 4]),
        ("db", [false, false, false, true]),
        ("db.example.org.evil", [false; 4]),
    ] {
        let found = rules
            .each_ref()
            .map(|rule| rule_matches(&aliases, rule, client, Some(name)));
        assert_eq!(found, expected, "{name}");
    }
}

#[test]
fn an_unknown_client_matches_only_all() {
    let rules = [
        Clients::All,
        Clients::In(vec![network("0.0.0.0/0"), network("::/0")]),
        Clients::Named(".org".to_owned()),
    ];
    let aliases = AliasMap::new(AliasRange::default(), &rules).expect("few");
    let found = rules
        .each_ref()
        .map(|rule| rule_matches(&aliases, rule, None, None));
    assert_eq!(found, [true, false, false]);
    assert!(aliases.unknown().contains(aliases.alias_for(None, None)));
    let known = aliases.alias_for(Some("192.0.2.1".parse().expect("an address")), None);
    assert!(!aliases.unknown().contains(known));
}

#[test]
fn ranges_share_no_address() {
    let mut range = AliasRange::default();
    for _ in 0..3 {
        let aliases = AliasMap::new(range, []).expect("few");
        assert_eq!(
            AliasRange::containing(aliases.alias_for(None, None)),
            Some(range)
        );
        range = range.next();
    }
    assert_eq!(range, AliasRange::default());
    assert_eq!(AliasRange::containing(Ipv4Addr::LOCALHOST), None);
}

#[test]
fn too_many_rules_are_refused() {
    let names = (0..5000).map(|n| Clients::Named(format!("h{n}")));
    let networks =
        (0..5000).map(|n| Clients::In(vec![IpNet::from(IpAddr::from(Ipv4Addr::from_bits(n)))]));
    let networks: Vec<_> = networks.collect();
    assert!(AliasMap::new(AliasRange::default(), &networks).is_ok());
    let all: Vec<_> = networks.into_iter().chain(names).collect();
    let refused = AliasMap::new(AliasRange::default(), &all).expect_err("too many");
    assert!(
        refused.to_string().contains("host names (5000)"),
        "{refused}"
    );
}

/// Uses few bits, so that many networks are nested.
fn any_network() -> impl Strategy<Value = IpNet> {
    let v4 = (0_u32..64, 26_u8..=32)
        .prop_map(|(low, length)| Ipv4Net::new(Ipv4Addr::from_bits(0x0a00_0000 | low), length));
    let v6 = (0_u128..64, 120_u8..=128).prop_map(|(low, length)| Ipv6Net::new(low.into(), length));
    prop_oneof![
        v4.prop_map(|net| net.expect("a length").into()),
        v6.prop_map(|net| net.expect("a length").into()),
        Just(network("0.0.0.0/0")),
        Just(network("::/0")),
    ]
}

proptest! {
    #[test]
    fn every_rule_matches_exactly_its_clients(
        networks in proptest::collection::vec(proptest::collection::vec(any_network(), 1..4), 0..40),
        clients in proptest::collection::vec(any_network(), 1..20),
        named in any::<bool>(),
    ) {
        let mut rules: Vec<Clients> = networks.into_iter().map(Clients::In).collect();
        rules.push(Clients::All);
        rules.push(Clients::Named("db.example.org".to_owned()));
        let stand_ins = AliasMap::new(AliasRange(2), &rules).expect("few");
        let name = named.then_some("db.example.org");
        for client in clients.iter().map(IpNet::addr) {
            for rule in &rules {
                let expected = rule.contains(client) || named && matches!(rule, Clients::Named(_));
                prop_assert_eq!(rule_matches(&stand_ins, rule, Some(client), name), expected, "{:?} {}", rule, client);
            }
        }
    }
}
