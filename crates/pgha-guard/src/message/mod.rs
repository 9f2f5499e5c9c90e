//! The sidecar's commands, the guard's events, and the guard's input to the release program.

mod command;
mod event;

pub use command::{
    GuardCommand, Peer, PostmasterSignal, PrimaryEpoch, ReleaseNote, ReleaseRoute, Start, StartRole,
};
pub use event::{
    EmptyCause, EmptyReport, Event, PostmasterStatus, Refusal, ReleaseOutcome, RunningStandby,
    Secret,
};
