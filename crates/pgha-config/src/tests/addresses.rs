//! Peers, the addresses that derive from them, and virtual ones.

use super::{PEERS, assert_refuses, flags};
use crate::*;

#[test]
fn addresses_derive_from_the_own_entry_in_peers() {
    let more = "--proxy-rw 0.0.0.0:6501 --http-listen 10.9.9.9:80";
    let config = flags(&format!("{PEERS} {more}")).expect("valid");
    let addresses = config.addresses();
    assert_eq!(addresses.raft, "10.0.0.1:7400");
    assert_eq!(addresses.postgres, "10.0.0.1:5433");
    assert_eq!(addresses.proxy_read_write, "10.0.0.1:6501");
    assert_eq!(addresses.proxy_read_only, "10.0.0.1:8501");
    assert_eq!(addresses.http, "10.9.9.9:80");
    assert_eq!(config.postgres.socket_dir, Path::new("/var/lib/pgha/run"));
    assert_eq!(config.raft_dir(), Path::new("/var/lib/pgha/raft"));
    assert_eq!(config.warnings.get(), []);
}

#[test]
fn single_member_needs_an_address_and_gets_a_warning() {
    assert_refuses("=> --advertise", flags);
    let config = flags("--listen 10.0.0.1:7400").expect("valid");
    assert_eq!(config.addresses().raft, "10.0.0.1:7400");
    assert_eq!(config.warnings.get(), [Warning::ClusterOfOne]);
    let two = flags("--peers n1=a:1,n2=b:1").expect("valid");
    assert_eq!(two.warnings.get(), [Warning::TwoVoters]);
}

#[test]
fn peers_must_have_this_member_at_its_address() {
    let table = "
        --name n9                 => n9=HOST:PORT
        --advertise 10.0.0.9:7400 => n1=10.0.0.1:7400
        --join a:1                => cannot be combined with peers;";
    let with_peers = |more: &str| flags(&format!("{PEERS} {more}"));
    assert_refuses(table, with_peers);
    assert!(with_peers("--advertise 10.0.0.1:7400").is_ok());
}

#[test]
fn loopback_is_warned_of_only_among_real_addresses() {
    let loopback = flags("--peers n1=127.0.0.1:1,n2=127.0.0.1:2,n3=localhost:3").expect("valid");
    assert_eq!(loopback.warnings.get(), []);
    let mixed = flags(&format!("--pg-listen 127.0.0.1:5433 {PEERS}")).expect("valid");
    let expected = Warning::LoopbackAdvertised {
        key: "postgres.listen",
        address: "127.0.0.1:5433".parse().expect("an address"),
    };
    assert_eq!(mixed.warnings.get(), [expected]);
}

#[test]
fn accepts_virtual_ip_with_prefix() {
    let addresses = "--virtual-ip 10.0.0.9/24 --virtual-ip-read-only fd00::9/64";
    let more = "--virtual-ip-interface eth0.7 --proxy-ro [::]:7432";
    let config = flags(&format!("{PEERS} {addresses} {more}")).expect("good");
    assert_eq!(config.virtual_ip.primary, "10.0.0.9/24".parse().ok());
    assert_eq!(config.virtual_ip.read_only, "fd00::9/64".parse().ok());
    assert_eq!(config.virtual_ip.interface.as_deref(), Some("eth0.7"));
    assert!(!flags(PEERS).expect("good").virtual_ip.is_given());
}

#[test]
fn rejects_unusable_virtual_ips() {
    let table = "
        --virtual-ip 10.0.0.9                  => prefix length
        --virtual-ip 10.0.0.9/33               => prefix length
        --virtual-ip db.example.com/24         => prefix length
        --virtual-ip 10.0.0.0/24               => the network address
        --virtual-ip 10.0.0.255/24             => broadcast
        --virtual-ip 127.0.0.9/8               => other hosts
        --virtual-ip 10.0.0.3/24               => address belongs to a member
        --virtual-ip fd00::9/64                => set proxy.read_write to [::]:5432
        --virtual-ip 10.0.0.9/24 --witness     => a witness
        --virtual-ip 10.0.0.9/24 --virtual-ip-read-only 10.0.0.9/16 => same address as virtual_ip
        --virtual-ip 10.0.0.9/24 --proxy-rw 10.0.0.1:5432 => set proxy.read_write to 0.0.0.0:5432
        --virtual-ip-interface 'eth0 up'       => `ip link`";
    assert_refuses(table, |given| flags(&format!("{PEERS} {given}")));
}
