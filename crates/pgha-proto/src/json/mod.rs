//! The JSON output of `pgha-ctl --output json` and of the sidecar. Field names and their order are
//! a contract. Unknown or inapplicable values are null.

pub mod outcome;
pub mod patroni;
pub mod status;

use std::collections::BTreeMap;

use jiff::Timestamp;
use pgha_core::Lsn;
use serde::{Serialize, Serializer};

use crate::v1;

/// Seconds since 1970 as RFC 3339.
pub fn time(seconds: u64) -> Option<String> {
    let at = Timestamp::from_second(i64::try_from(seconds).ok()?).ok()?;
    Some(at.to_string())
}

pub(crate) fn at<S: Serializer>(seconds: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    time(*seconds).serialize(serializer)
}

/// Writes a position as PostgreSQL prints it.
fn lsn<S: Serializer>(position: &Option<Lsn>, serializer: S) -> Result<S::Ok, S::Error> {
    position.map(|lsn| lsn.to_string()).serialize(serializer)
}

/// Writes a message's numeric LSN as PostgreSQL prints it.
pub(crate) fn wire_lsn<S: Serializer>(
    position: &Option<u64>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    lsn(&position.map(Lsn), serializer)
}

/// An object whose fields keep the order in which the steps happened.
pub(crate) fn steps<S: Serializer>(steps: &[v1::Step], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(steps.iter().map(|step| (&step.name, step.ms)))
}

pub(crate) fn by_member<S: Serializer>(
    own: &[v1::OwnParameters],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let own = own.iter().map(|own| (&own.member, &own.values));
    own.collect::<BTreeMap<_, _>>().serialize(serializer)
}
