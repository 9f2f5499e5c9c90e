//! PostgreSQL's memory settings on this member: where each is set, and a value fitted to the host
//! for those that are unset.

use std::collections::BTreeMap;
use std::net::IpAddr;

use pgha_core::ClusterState;
use pgha_core::report::Finding;
use pgha_core::settings::Sizes;
use pgha_data::config::ALTERED_FILE;
use pgha_data::config::memory_tuning::{DEFAULTS, Memory, set_in_files};
use pgha_data::files::blocking_io;
use pgha_proto::v1;

use super::{LocalPostgres, host_and_port};

impl LocalPostgres {
    /// The parameters that pgha fits to this host under `state`.
    pub fn fitted_sizes(&self, state: &ClusterState) -> BTreeMap<String, String> {
        if state.settings.sizes != Sizes::Host {
            return BTreeMap::new();
        }
        let sizes = self.sizes(state).sizes.into_iter();
        let fitted = sizes.filter_map(|size| Some((size.name, size.fits?)));
        fitted.collect()
    }

    /// Warns of a size that `/dev/shm` cannot hold.
    pub fn shm_warning(&self, state: &ClusterState) -> Option<Finding> {
        let memory = blocking_io(Memory::detect)?;
        let mut sizes = self.sizes(state).sizes.into_iter();
        let size = sizes.find(|size| memory.exceeds_shm(&size.name, &size.value))?;
        Some(Finding {
            text: format!(
                "parallel statements can fail with `could not resize shared memory segment`: \
                 /dev/shm has {} MB, which is too small for {} = {}",
                memory.shm_bytes? >> 20,
                size.name,
                size.value
            ),
            hint: "enlarge /dev/shm, as with Docker's --shm-size, or lower the parameter"
                .to_owned(),
        })
    }

    /// The local PostgreSQL's memory settings and the source of each.
    pub fn sizes(&self, state: &ClusterState) -> v1::MemberSizes {
        let data_dir = &self.layout.data_dir;
        let (memory, in_files) = blocking_io(|| (Memory::detect(), set_in_files(data_dir)));
        let unusable = self.unusable.lock().clone();
        // By precedence: PostgreSQL reads `pgha.conf` between its own two files.
        let set = |name: &str| {
            let in_file = in_files.get(name).and_then(|given| {
                let file = given.file.as_ref()?;
                Some((file.strip_prefix(data_dir).unwrap_or(file), &given.value))
            });
            let altered = in_file.filter(|(file, _)| file.ends_with(ALTERED_FILE));
            let own = self.own_parameters();
            let own = own.get(name);
            let places = [
                altered.map(|(_, value)| ("ALTER SYSTEM".to_owned(), value.clone())),
                own.map(|value| ("its own configuration".to_owned(), value.to_owned())),
                state.parameter_of(&self.config.name, name),
                in_file.map(|(file, value)| (file.display().to_string(), value.clone())),
            ];
            places.into_iter().flatten()
        };
        let members_on_host = self.members_on_host(state);
        let connections = set("max_connections").next().map(|(_, value)| value);
        let fitting = memory.map(|memory| memory.tune(members_on_host, connections.as_deref()));
        let size = |(at, (name, default)): (usize, (&str, &str))| {
            let fits = fitting.as_ref().filter(|_| set(name).next().is_none());
            let fits = fits.map(|values| values[at].clone());
            let fitted = fits.clone().filter(|_| state.settings.sizes == Sizes::Host);
            let (source, value) = set(name)
                .chain(fitted.map(|value| ("fitted".to_owned(), value)))
                .find(|(_, value)| unusable.get(name) != Some(value))
                .unwrap_or_else(|| ("PostgreSQL's default".to_owned(), default.to_owned()));
            v1::Size {
                name: name.to_owned(),
                value,
                source,
                fits,
            }
        };
        v1::MemberSizes {
            member: self.config.name.to_string(),
            memory_bytes: memory.map_or(0, |memory| memory.bytes),
            is_limit: memory.is_some_and(|memory| memory.is_limit),
            members_on_host,
            sizes: DEFAULTS.into_iter().enumerate().map(size).collect(),
        }
    }

    /// The data members whose address names this host, this one included.
    fn members_on_host(&self, state: &ClusterState) -> u32 {
        let own = &self.config.advertised.postgres;
        let is_here = |host: String| {
            let is_loopback = host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
            host == own.host() || is_loopback && own.is_loopback()
        };
        let others = state.members.iter().filter(|(name, member)| {
            let host = host_and_port(&member.addresses.postgres).map(|(host, _)| host);
            **name != self.config.name && member.has_data() && host.is_ok_and(is_here)
        });
        others.map(|_| 1).sum::<u32>() + 1
    }
}
