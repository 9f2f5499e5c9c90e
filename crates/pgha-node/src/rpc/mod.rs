//! What the gRPC services of all features share: forwarding, refusals, progress messages and tunnels.

pub mod progress;
mod refusal;
pub mod tunnel;

use tonic::{Response, Status};

pub use refusal::Refused;

/// The result of a gRPC call.
pub type Answer<T> = Result<Response<T>, Status>;
