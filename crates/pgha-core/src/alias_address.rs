//! Alias addresses, which let `pg_hba.conf` rules apply to proxied clients.
//!
//! To PostgreSQL, every proxied client is local. So the sidecar connects from an alias address in
//! 127.0.0.0/8 that represents all clients matched by the same rules, and the rules are rewritten
//! for these addresses. PostgreSQL still decides who may log in, and the user's rules match the
//! real clients.

mod nested;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use nested::{HostName, Nested};

/// The alias of a pooler's clients. The member that runs the pooler has already checked their real
/// addresses.
pub const POOLED: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 63, 0, 1));
/// The number of host bits in one [`AliasRange`].
const RANGE_BITS: u32 = 22;
/// All ones is the broadcast address of the last range.
const BITS_MAX: u32 = RANGE_BITS - 1;
const RANGE_MASK: u32 = u32::MAX << RANGE_BITS;
/// The network ordinal of a client whose address the forwarding member did not report.
const UNKNOWN: u32 = 0;

/// The clients that a rule's address matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Clients {
    /// Every client.
    All,
    /// Clients in one of these networks.
    In(Vec<IpNet>),
    /// Clients with this host name or, if it begins with a dot, this suffix.
    Named(String),
}

impl Clients {
    /// Whether the client at `address` matches. Host names are not resolved here, and never match.
    pub fn contains(&self, address: IpAddr) -> bool {
        match self {
            Self::All => true,
            Self::In(networks) => networks.iter().any(|network| network.contains(&address)),
            Self::Named(_) => false,
        }
    }
}

/// The address at which to reach PostgreSQL from an alias. Always IPv4, even if PostgreSQL's own
/// address is not.
pub fn connect_address(postgres: SocketAddr) -> SocketAddr {
    match postgres.is_ipv4() {
        true => postgres,
        false => (Ipv4Addr::LOCALHOST, postgres.port()).into(),
    }
}

/// One of three ranges of alias addresses. New rules use another range, so that no address changes
/// its meaning while PostgreSQL reloads them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct AliasRange(u8);

impl AliasRange {
    /// The next range in the rotation.
    #[must_use]
    pub fn next(self) -> Self {
        Self((self.0 + 1) % 3)
    }

    /// The range that contains an alias address.
    pub fn containing(address: Ipv4Addr) -> Option<Self> {
        let ranges = [Self(0), Self(1), Self(2)];
        ranges
            .into_iter()
            .find(|range| range.network().contains(address))
    }

    /// All of its addresses.
    pub fn network(self) -> Block {
        let first = Ipv4Addr::new(127, 64 * (self.0 + 1), 0, 0);
        Block(first, Ipv4Addr::from_bits(RANGE_MASK))
    }
}

/// A block of alias addresses as written in a rule: address and mask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block(pub Ipv4Addr, pub Ipv4Addr);

impl Block {
    /// Whether `address` is in the block.
    pub fn contains(self, address: Ipv4Addr) -> bool {
        address.to_bits() & self.1.to_bits() == self.0.to_bits()
    }
}

/// Rules have more networks and names than there are addresses for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many networks ({networks}) and host names ({names}) in total: use fewer host names")]
pub struct TooManyRules {
    networks: usize,
    names: usize,
}

/// Maps clients to alias addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AliasMap {
    range: AliasRange,
    networks: Nested<IpNet>,
    names: Nested<HostName>,
    /// The width of the network ordinal in an alias address. The host name ordinal takes the bits
    /// above it.
    network_bits: u32,
}

impl AliasMap {
    /// Assigns aliases to all groups of clients that these rules distinguish.
    pub fn new<'a>(
        range: AliasRange,
        rules: impl IntoIterator<Item = &'a Clients>,
    ) -> Result<Self, TooManyRules> {
        // Distinguish clients that match no rule from clients whose address is unknown.
        let mut networks = vec![Ipv4Net::default().into(), Ipv6Net::default().into()];
        let mut names = Vec::new();
        for clients in rules {
            match clients {
                Clients::All => {}
                Clients::In(those) => networks.extend(those.iter().map(IpNet::trunc)),
                Clients::Named(name) => names.push(HostName::pattern(name)),
            }
        }
        let (networks, names) = (Nested::new(networks), Nested::new(names));
        let network_bits = bits_for(networks.len());
        if network_bits + bits_for(names.len()) > BITS_MAX {
            return Err(TooManyRules {
                networks: networks.len(),
                names: names.len(),
            });
        }
        Ok(Self {
            range,
            networks,
            names,
            network_bits,
        })
    }

    /// The range that the addresses belong to.
    pub const fn range(&self) -> AliasRange {
        self.range
    }

    /// Whether any rule matches by host name.
    pub fn needs_host_names(&self) -> bool {
        self.names.len() > 0
    }

    /// The alias for a client. `client` is `None` if its address is unknown, and `name` is its
    /// verified host name.
    pub fn alias_for(&self, client: Option<IpAddr>, name: Option<&str>) -> Ipv4Addr {
        let network =
            client.and_then(|client| self.networks.enclosing(&client.to_canonical().into()));
        let name = name.and_then(|name| self.names.enclosing(&HostName::exact(name)));
        let number = |at: Option<usize>| at.map_or(UNKNOWN, ordinal);
        self.address(number(name) << self.network_bits | number(network))
    }

    /// The alias blocks for `clients`, which must have been passed to [`Self::new`].
    pub fn blocks_for(&self, clients: &Clients) -> Vec<Block> {
        let blocks = |at: Option<Range<usize>>, bits: u32, shift: u32| {
            let ordinals = at.map_or(0..0, |at| ordinal(at.start)..ordinal(at.end));
            let field = !(u32::MAX << bits) << shift;
            aligned_blocks(ordinals).map(move |(first, size)| {
                let mask = RANGE_MASK | field & !((size - 1) << shift);
                Block(self.address(first << shift), Ipv4Addr::from_bits(mask))
            })
        };
        match clients {
            Clients::All => vec![self.range.network()],
            Clients::In(networks) => {
                let ordinals = networks
                    .iter()
                    .map(|net| self.networks.subtree(&net.trunc()));
                ordinals
                    .flat_map(|at| blocks(at, self.network_bits, 0))
                    .collect()
            }
            Clients::Named(name) => {
                let at = self.names.subtree(&HostName::pattern(name));
                let bits = RANGE_BITS - self.network_bits;
                blocks(at, bits, self.network_bits).collect()
            }
        }
    }

    /// The alias block for clients whose address is unknown.
    pub fn unknown(&self) -> Block {
        let field = !(u32::MAX << self.network_bits);
        Block(
            self.address(UNKNOWN),
            Ipv4Addr::from_bits(RANGE_MASK | field),
        )
    }

    fn address(&self, number: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.range.network().0.to_bits() | number)
    }
}

/// Converts an index to an ordinal. Ordinals start at 1, because 0 means unknown.
fn ordinal(at: usize) -> u32 {
    u32::try_from(at + 1).unwrap_or(u32::MAX)
}

/// The number of bits needed for `count` ordinals plus the unknown one.
fn bits_for(count: usize) -> u32 {
    usize::BITS - count.leading_zeros()
}

/// Splits a range into blocks. Each has a power-of-two size and begins at a multiple of it.
fn aligned_blocks(mut numbers: Range<u32>) -> impl Iterator<Item = (u32, u32)> {
    std::iter::from_fn(move || {
        let left = numbers
            .end
            .checked_sub(numbers.start)
            .filter(|left| *left > 0)?;
        let fits = 1 << left.ilog2();
        let size = fits.min(1 << numbers.start.trailing_zeros().min(31));
        let first = numbers.start;
        numbers.start += size;
        Some((first, size))
    })
}

#[cfg(test)]
mod tests;
