//! The gRPC services beside Raft's own.

mod admin;
mod member;
mod objects;
mod operate;

pub use admin::AdminService;
pub use admin::deferred::apply_deferred_settings;
pub use admin::source_rules::copy_source_rules;
pub use member::MemberService;
pub use objects::ObjectsService;
pub(crate) use operate::execute_on_leader;
pub use operate::{OperateService, report_reclone_obstacle};
