//! The source of a cluster that forms as a standby cluster.

use pgha_core::Source;

use crate::address::HostPort;
use crate::error::ConfigError;
use crate::names::parse_role;
use crate::resolver::{Resolver, parse_bool};

const SOURCE: &str = "standby.source";
const PASSWORD: &str = "standby.password";

/// The source, without its system identifier.
pub(crate) fn parse(resolver: &mut Resolver) -> Result<Option<Source>, ConfigError> {
    let address = |item: &String| item.parse::<HostPort>().map(|it| it.to_string());
    let addresses: Result<Vec<_>, _> = resolver.items(SOURCE).iter().map(address).collect();
    let addresses = addresses.map_err(|what| resolver.refusal(SOURCE, what))?;
    resolver.record(SOURCE, addresses.join(","));
    let user = resolver.optional("standby.user", parse_role)?;
    let password = resolver
        .text(PASSWORD)
        .map(pgha_input::password)
        .transpose();
    let password = password.map_err(|what| ConfigError::refused(PASSWORD, what))?;
    resolver.record(PASSWORD, password.as_ref().map_or("", |_| "<redacted>"));
    let slots = resolver.required("standby.slots", parse_bool)?;
    let require_tls = resolver.required("standby.require_tls", parse_bool)?;
    if addresses.is_empty() {
        return Ok(None);
    }
    let Some((user, password)) = user.zip(password) else {
        let what = "requires standby.user and standby.password (in a Patroni file, \
                    postgresql.authentication.replication)";
        return Err(ConfigError::refused(SOURCE, what));
    };
    Ok(Some(Source {
        addresses,
        user,
        password,
        slots,
        require_tls,
        ..Source::default()
    }))
}
