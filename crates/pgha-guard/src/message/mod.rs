//! The sidecar's commands, the guard's events, and the guard's input to the release program.

mod event;
mod order;

pub use event::{
    EmptyCause, EmptyReport, Event, PostmasterStatus, Refusal, ReleaseOutcome, RunningStandby,
    Secret,
};
pub use order::{
    GuardCommand, Peer, PostmasterSignal, PrimaryEpoch, ReleaseNote, ReleaseRoute, Start, StartRole,
};
