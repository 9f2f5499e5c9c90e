//! The restarts and re-clones that this member was asked for. Each has an id and its own result, and
//! none replaces another (P17).

use super::{Local, Tree};
use crate::integrity::Corruption;
use crate::operation::{Maintenance, Request, RequestId, RequestState};

/// The operation name of an automatic repair.
const REPAIR: &str = "repair";
/// Every report contains the kept requests. Their results are read within moments.
const KEPT_MAX: usize = 4;

/// The latest requests, of which at most one is pending.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Requests {
    list: Vec<Request>,
    /// Whether the running job certainly makes a new data directory. A rewind does not, and a clone
    /// that was not requested may only fetch archived WAL.
    pub(super) is_cloning: bool,
}

impl Requests {
    /// Oldest first.
    pub fn all(&self) -> &[Request] {
        &self.list
    }

    /// The request that this member works on.
    pub fn pending(&self) -> Option<&Request> {
        self.list.iter().find(|request| request.is_pending())
    }

    /// Whether a request of this kind is pending.
    pub fn wants(&self, kind: Maintenance) -> bool {
        self.pending().is_some_and(|request| request.kind == kind)
    }

    /// Whether an operator has requested a re-clone, as opposed to an automatic repair.
    pub fn has_manual_reinit(&self) -> bool {
        self.pending()
            .is_some_and(|it| it.kind == Maintenance::Reinit && it.id.operation.as_str() != REPAIR)
    }

    /// Ends the pending request, if it is of this kind.
    pub(super) fn end(&mut self, kind: Maintenance, state: RequestState) {
        if let Some(request) = self
            .list
            .iter_mut()
            .find(|it| it.is_pending() && it.kind == kind)
        {
            request.state = state;
        }
    }

    /// Ends the pending request, because only a replica carries one out.
    pub(super) fn end_for_promotion(&mut self) {
        self.end(Maintenance::Restart, RequestState::IsPrimary);
        let why = "it became the primary".to_owned();
        self.end(Maintenance::Reinit, RequestState::Failed(why));
    }

    /// Forgets a request whose operation has ended.
    pub fn withdraw(&mut self, id: &RequestId) {
        self.list.retain(|request| request.id != *id);
    }
}

impl Local {
    /// Accepts a request, or records why not.
    pub fn request_maintenance(&mut self, id: RequestId, kind: Maintenance) {
        let state = if self.requests.pending().is_some() {
            RequestState::Busy
        } else if matches!(self.tree, Tree::Primary { .. }) {
            RequestState::IsPrimary
        } else {
            self.last_run.left_stopped = false;
            // The operator has seen the failures, and may have fixed their cause.
            self.faults.job = None;
            self.faults.start.count = 0;
            RequestState::Pending
        };
        let list = &mut self.requests.list;
        if list.len() >= KEPT_MAX
            && let Some(oldest) = list.iter().position(|request| !request.is_pending())
        {
            list.remove(oldest);
        }
        list.push(Request { id, kind, state });
    }

    /// Requests a re-clone to repair this corruption, unless another request comes first.
    pub fn request_repair(&mut self, corruption: Corruption) {
        if self.requests.pending().is_none() {
            self.faults.repaired = Some(corruption);
            self.request_maintenance(RequestId::unrecorded(REPAIR), Maintenance::Reinit);
        }
    }
}
