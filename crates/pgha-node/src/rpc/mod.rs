//! What the gRPC services of all features share: forwarding, refusals, progress messages and
//! tunnels.

mod forward;
mod leader;
pub mod progress;
mod refusal;
pub mod tunnel;

use std::pin::Pin;

use tokio_stream::Stream;
use tonic::{Response, Status};

pub use forward::{Call, Forwardable};
pub use leader::with_leader;
pub use pgha_core::operation::RefusalCode;
pub use refusal::{Refused, has_reason, is_outcome_unknown, reason_of, unknown_if_unanswered};

/// The result of a gRPC call.
pub type RpcResult<T> = Result<Response<T>, Status>;

/// The replies of a streaming call.
pub type ReplyStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
