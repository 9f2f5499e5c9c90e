use proptest::prelude::*;

use super::*;

fn network(text: &str) -> IpNet {
    text.parse().expect("a network")
}

/// Whether the rule's alias blocks match the client's alias.
fn means(stand_ins: &StandIns, rule: &Clients, client: Option<IpAddr>, name: Option<&str>) -> bool {
    let address = stand_ins.of(client, name);
    let written = stand_ins.written(rule);
    written.into_iter().any(|block| block.has(address))
}

#[test]
fn names_mean_hosts_and_domains() {
    let named = |name: &str| Clients::Named(name.to_owned());
    let rules = [".example.org", "db.example.org", ".db.example.org", "db"].map(named);
    let stand_ins = StandIns::new(Turn::default(), &rules).expect("few");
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
            .map(|rule| means(&stand_ins, rule, client, Some(name)));
        assert_eq!(found, expected, "{name}");
    }
}

#[test]
fn who_is_not_known_is_meant_by_all_alone() {
    let rules = [
        Clients::All,
        Clients::In(vec![network("0.0.0.0/0"), network("::/0")]),
        Clients::Named(".org".to_owned()),
    ];
    let stand_ins = StandIns::new(Turn::default(), &rules).expect("few");
    let found = rules
        .each_ref()
        .map(|rule| means(&stand_ins, rule, None, None));
    assert_eq!(found, [true, false, false]);
    assert!(stand_ins.unknown().has(stand_ins.of(None, None)));
    let known = stand_ins.of(Some("192.0.2.1".parse().expect("an address")), None);
    assert!(!stand_ins.unknown().has(known));
}

#[test]
fn turns_share_no_address() {
    let mut turn = Turn::default();
    for _ in 0..3 {
        let stand_ins = StandIns::new(turn, []).expect("few");
        assert_eq!(Turn::of(stand_ins.of(None, None)), Some(turn));
        turn = turn.next();
    }
    assert_eq!(turn, Turn::default());
    assert_eq!(Turn::of(Ipv4Addr::LOCALHOST), None);
}

#[test]
fn more_than_there_are_addresses_for_is_refused() {
    let names = (0..5000).map(|n| Clients::Named(format!("h{n}")));
    let networks =
        (0..5000).map(|n| Clients::In(vec![IpNet::from(IpAddr::from(Ipv4Addr::from_bits(n)))]));
    let networks: Vec<_> = networks.collect();
    assert!(StandIns::new(Turn::default(), &networks).is_ok());
    let all: Vec<_> = networks.into_iter().chain(names).collect();
    let refused = StandIns::new(Turn::default(), &all).expect_err("too many");
    assert!(refused.to_string().contains("5000 names"), "{refused}");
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
    fn every_rule_means_whom_it_names(
        networks in proptest::collection::vec(proptest::collection::vec(any_network(), 1..4), 0..40),
        clients in proptest::collection::vec(any_network(), 1..20),
        named in any::<bool>(),
    ) {
        let mut rules: Vec<Clients> = networks.into_iter().map(Clients::In).collect();
        rules.push(Clients::All);
        rules.push(Clients::Named("db.example.org".to_owned()));
        let stand_ins = StandIns::new(Turn(2), &rules).expect("few");
        let name = named.then_some("db.example.org");
        for client in clients.iter().map(IpNet::addr) {
            for rule in &rules {
                let expected = rule.has(client) || named && matches!(rule, Clients::Named(_));
                prop_assert_eq!(means(&stand_ins, rule, Some(client), name), expected, "{:?} {}", rule, client);
            }
        }
    }
}
