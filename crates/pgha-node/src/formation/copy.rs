//! Recognizes a cloned host, whose sidecar has the name and the Raft store of a running member.

use pgha_core::Reason;
use pgha_proto::v1;

use super::Formation;
use super::join::Refusal;
use super::run::RESUME_HELLO_TIMEOUT;
use crate::peers::ask_peers;

impl Formation {
    /// Refuses to run if another sidecar with this store answers at the address that the cluster
    /// knows. The copy would otherwise take that member's place by announcing its own address.
    pub(super) async fn find_original(&self) -> Option<Refusal> {
        let (name, binding) = (&self.config.name, self.store.binding()?);
        let known = self.store.membership().borrow().clone();
        let address = known.members.get(&binding.raft_id)?.address.clone();
        let request = v1::HelloRequest {
            from_name: name.0.clone(),
            from_store_id: self.store.store_id().0,
            from_process: self.process,
            ..v1::HelloRequest::default()
        };
        let asked = [(name.clone(), address.clone())].into();
        let reply = ask_peers(&asked, &request, RESUME_HELLO_TIMEOUT).await;
        let reply = reply.into_values().flatten().next()?;
        (reply.store_id == request.from_store_id && reply.process != self.process).then(|| Refusal {
            reason: Reason::NameTaken,
            text: format!(
                "this host is a copy of {name}, which runs at {address}: to make it a new member, \
                 empty {} and its PostgreSQL data directory, and give it another name",
                self.config.data_dir.display()
            ),
        })
    }

    /// Whether a copy of this member has sent the request.
    pub fn is_from_copy(&self, request: &v1::HelloRequest) -> bool {
        request.from_store_id == self.store.store_id().0
            && ![0, self.process].contains(&request.from_process)
    }
}
