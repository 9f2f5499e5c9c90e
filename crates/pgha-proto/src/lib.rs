//! The wire protocol between members, and between `pgha-ctl` and a member: generated code, and
//! validated conversion to the core's types.

mod checked;
pub mod json;

/// The gRPC metadata key for the reason code of a refusal.
pub const REASON_HEADER: &str = "pgha-reason";
/// The gRPC metadata key for the id of the operation that a reply or refusal belongs to.
pub const OPERATION_HEADER: &str = "pgha-operation";

pub use checked::{
    FieldError, Parties, address, check_form, check_member, log_id_text, missing, raft_id, store_id,
};

/// Package `pgha.v1` as generated from `proto/pgha/v1`; the comments are in the `.proto` files.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::or_fun_call,
    clippy::use_self,
    clippy::semicolon_if_nothing_returned,
    clippy::manual_let_else
)]
pub mod v1 {
    tonic::include_proto!("pgha.v1");
}

/// The largest message that a member or client decodes, which is also gRPC's default. Snapshots and
/// large commands come in parts.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
