//! Addresses in `pg_hba.conf`, and the clients that they match.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::IpNet;
use nix::ifaddrs::getifaddrs;
use pgha_core::clients::Clients;

use super::hba_line::HbaLine;

/// An address in `pg_hba.conf`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HbaAddress {
    /// A network or a single address.
    Network(IpNet),
    /// A host name; PostgreSQL resolves it both ways at each login.
    Name(String),
}

/// Not an address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid address `{0}`: expected an IP address, a network such as 10.0.0.0/24, or a host name"
)]
pub struct HbaAddressError(String);

impl FromStr for HbaAddress {
    type Err = HbaAddressError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = || HbaAddressError(text.to_owned());
        if text.contains('/') {
            return text.parse().map(Self::Network).map_err(|_| wrong());
        }
        if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(Self::Network(address.into()));
        }
        let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        if text.is_empty() || text.starts_with('.') || !text.chars().all(good) {
            return Err(wrong());
        }
        Ok(Self::Name(text.to_ascii_lowercase()))
    }
}

impl HbaAddress {
    /// The `pg_hba.conf` address field for a member with this address. For a host name, PostgreSQL
    /// requires the reverse lookup to return exactly that name (manual, 21.1). That is rare with
    /// containers, clouds and `/etc/hosts`, and no replica could stream. So a name becomes `all`:
    /// the cluster generates the replication role's password, and the role can read only WAL and
    /// files.
    pub(super) fn field(&self) -> String {
        match self {
            Self::Network(network) => network.to_string(),
            Self::Name(_) => "all".to_owned(),
        }
    }
}

/// The addresses of this host, and the networks that it is in: what `samehost` and `samenet` mean.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LocalNetworks {
    /// Each address as a single-host network.
    pub hosts: Vec<IpNet>,
    /// The networks.
    pub networks: Vec<IpNet>,
}

impl LocalNetworks {
    /// Reads the interface addresses from the kernel.
    pub fn read() -> io::Result<Self> {
        let mut local = Self::default();
        for interface in getifaddrs()? {
            let ip = |address: Option<nix::sys::socket::SockaddrStorage>| -> Option<IpAddr> {
                let address = address?;
                let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
                v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
            };
            let Some(address) = ip(interface.address) else {
                continue;
            };
            local.hosts.push(address.into());
            let network =
                ip(interface.netmask).and_then(|mask| IpNet::with_netmask(address, mask).ok());
            // Like PostgreSQL, treat an interface without a netmask as a single host.
            let network = network.filter(|network| network.prefix_len() > 0);
            local
                .networks
                .push(network.unwrap_or_else(|| address.into()).trunc());
        }
        local.hosts.sort_unstable();
        local.networks.sort_unstable();
        local.networks.dedup();
        Ok(local)
    }
}

impl HbaLine<'_> {
    /// Returns the clients that the line matches. Fails for forms that PostgreSQL accepts but pgha
    /// cannot preserve.
    pub fn clients(&self, local: &LocalNetworks) -> Result<Clients, &'static str> {
        let Some(address) = &self.address else {
            return Ok(Clients::In(Vec::new()));
        };
        if address.is("all") {
            return Ok(Clients::All);
        }
        if address.is("samehost") {
            return Ok(Clients::In(local.hosts.clone()));
        }
        if address.is("samenet") {
            return Ok(Clients::In(local.networks.clone()));
        }
        let text = address.text.as_str();
        if let Some(mask) = &self.mask {
            let network = text.parse().ok().zip(mask.text.parse().ok());
            let network = network.and_then(|(ip, mask)| IpNet::with_netmask(ip, mask).ok());
            let network = network.ok_or(
                "the netmask must be contiguous and of the same IP version as the address",
            )?;
            return Ok(Clients::In(vec![network.trunc()]));
        }
        if let Ok(network) = text.parse::<IpNet>() {
            return Ok(Clients::In(vec![network.trunc()]));
        }
        if text.parse::<IpAddr>().is_ok() {
            return Err("an IP address requires a mask, such as /32");
        }
        let is_name = |c: char| c.is_alphanumeric() || matches!(c, '.' | '-' | '_');
        let has_letter = text.contains(char::is_alphabetic) && !text.starts_with("0x");
        match text {
            _ if !has_letter || !text.chars().all(is_name) => {
                Err("the address must be a network such as 10.0.0.0/8, or a host name")
            }
            // This name resolves the same on every host.
            "localhost" => {
                let loopbacks: [IpAddr; 2] =
                    [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
                Ok(Clients::In(loopbacks.map(IpNet::from).to_vec()))
            }
            name => Ok(Clients::Named(name.to_owned())),
        }
    }
}

/// Returns true if a line's address decides which clients of the ports it matches.
pub fn is_address_restricted(line: &str) -> bool {
    let Ok(Some(rule)) = HbaLine::parse(line) else {
        return false;
    };
    let is_any = ["all", "0.0.0.0/0", "::/0"].contains(&rule.address_and_mask().as_str());
    rule.address.is_some() && !is_any && rule.databases.text != "replication"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_match_as_in_postgresql() {
        let local = LocalNetworks::read().expect("interfaces");
        let clients = |place: &str| {
            let line = format!("host all all {place} md5");
            let line = HbaLine::parse(&line).expect("a line").expect("a rule");
            line.clients(&local)
        };
        let network = |text: &str| Ok(Clients::In(vec![text.parse().expect("a network")]));
        assert_eq!(clients("all"), Ok(Clients::All));
        assert_eq!(clients("10.1.2.3/8"), network("10.0.0.0/8"));
        assert_eq!(clients("10.1.2.3 255.255.0.0"), network("10.1.0.0/16"));
        assert_eq!(clients("::1/128"), network("::1/128"));
        assert_eq!(clients("\"all\""), Ok(Clients::Named("all".to_owned())));
        assert_eq!(
            clients(".Example.org"),
            Ok(Clients::Named(".Example.org".to_owned()))
        );
        let here = "127.0.0.1".parse().expect("an address");
        for (place, nearby) in [("samehost", false), ("samenet", true), ("localhost", false)] {
            let found = clients(place).expect(place);
            let other = "127.9.9.9".parse().expect("an address");
            assert_eq!(
                (found.contains(here), found.contains(other)),
                (true, nearby),
                "{place}"
            );
        }
        for place in [
            "10.0.0.1",
            "10.1/16",
            "010.0.0.1/32",
            "10.0.0.0 255.0.0.255",
            "0x7f000001/8",
        ] {
            assert!(clients(place).is_err(), "{place}");
        }
    }

    #[test]
    fn parses_addresses() {
        let is_address = |text: &&str| text.parse::<HbaAddress>().is_ok();
        let good = [
            "10.0.0.1",
            "10.0.0.0/8",
            "::1",
            "[fe80::1]",
            "fd00::/8",
            "n1",
            "n1.example.org",
        ];
        assert_eq!(good.iter().find(|text| !is_address(text)), None);
        let bad = [
            "",
            "10.0.0.0/33",
            "a b",
            "x/8",
            ".example",
            "a\"b",
            "n1:5432",
        ];
        assert_eq!(bad.iter().find(|text| is_address(text)), None);
    }
}
