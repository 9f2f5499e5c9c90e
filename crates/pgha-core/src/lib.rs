//! The pure decision logic of pgha: replicated state, commands, failover decisions, lease
//! arithmetic and invariants. It uses no clock, randomness, I/O or runtime; callers pass those
//! inputs as arguments.

pub mod command;
pub mod decide;
pub mod duration;
pub mod flaws;
pub mod formation;
pub mod gate;
pub mod health;
mod ids;
pub mod invariant;
pub mod journal;
pub mod lease;
mod level;
pub mod lineage;
mod lsn;
mod member;
pub mod membership;
pub mod notice;
pub mod order;
pub mod profile;
mod reason;
pub mod rehearsal;
pub mod report;
pub mod room;
pub mod settings;
mod source;
pub mod stand_in;
pub mod state;
pub mod sync;
pub mod tags;
pub mod text;
mod time;
pub mod upgrade;

pub use command::Command;
pub use ids::{
    ClusterId, Epoch, ForkId, Generation, MemberName, Nonce, RaftId, StoreId, SystemIdentifier,
    TimelineId,
};
pub use journal::StartKind;
pub use level::Level;
pub use lsn::{Lsn, LsnError};
pub use member::{Addresses, Member, MemberKind, Tags};
pub use reason::{Reason, Severity};
pub use settings::Settings;
pub use source::{HeardSource, Source, SourceLine};
pub use state::{Applied, ClusterState, Fitness, Phase, Refusal};
pub use text::Secret;
pub use time::Mono;
