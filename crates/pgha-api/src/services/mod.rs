//! The gRPC services beside Raft's own.

mod admin;
mod member;
mod objects;
mod operate;

pub use admin::AdminService;

pub use member::MemberService;
pub use objects::ObjectsService;
pub(crate) use operate::order_by_leader;
pub use operate::{OperateService, tell_what_cannot_be_copied};
