//! The pure decision logic of pgha: replicated state, commands, failover decisions, lease
//! arithmetic and invariants. It uses no clock, randomness, I/O or runtime; callers pass those
//! inputs as arguments.

pub mod backlog;
pub mod clients;
pub mod command;
pub mod continuity;
pub mod decide;
pub mod discarded;
pub mod downtime;
pub mod drill;
pub mod duration;
pub mod formation;
pub mod free_space;
pub mod gate;
pub mod health;
mod ids;
pub mod impairment;
pub mod integrity;
pub mod invariant;
pub mod journal;
pub mod lease;
mod level;
pub mod lineage;
mod lsn;
pub mod major_upgrade;
mod member;
pub mod membership;
pub mod notification;
pub mod operation;
pub mod profile;
mod reason;
pub mod report;
pub mod settings;
pub mod site_loss;
mod source;
pub mod state;
pub mod steps;
pub mod sync;
pub mod tags;
pub mod takeover;
pub mod text;
mod time;

pub use command::Command;
pub use ids::{
    ClusterId, Epoch, ForkId, Generation, MemberName, Nonce, OperationId, RaftId, StoreId,
    SystemIdentifier, TimelineId,
};
pub use journal::StartKind;
pub use level::{Level, TooOld};
pub use lsn::{Lsn, LsnError};
pub use member::{Addresses, Member, MemberKind, Tags};
pub use reason::{Reason, Severity};
pub use settings::Settings;
pub use settings::redact;
pub use source::{Consent, Source, SourceHistory, SourceStatus};
pub use state::{Applied, ClusterState, Fitness, Phase, Refusal};
pub use text::Secret;
pub use time::Mono;
