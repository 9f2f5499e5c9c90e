//! The gate in PostgreSQL's backends. It applies the shipped rule to what the guard and the sidecar
//! last published, so it works while they are frozen.

use pgha_board::gate::{self, Client, Server, Term, Verdict};
use pgha_core::Epoch;
use pgha_core::decide::StopMode;

use crate::model::World;
use crate::model::node::Node;
use crate::mutant::Mutant;

impl World {
    /// What a backend on `node` does with the next bytes of `client`.
    pub fn verdict(&self, node: usize, client: Client) -> Verdict {
        if client == Client::Direct && self.is_mutant(Mutant::DirectUnchecked) {
            return Verdict::Pass;
        }
        let n = &self.nodes[node];
        let term = match client {
            Client::Writer { .. } => n.writers_term(),
            _ => n.lease_term(),
        };
        let is_promoted = || n.postgres.as_ref().is_some_and(|it| it.writable);
        let now = || n.now(self.now).as_nanos();
        gate::verdict(client, n.server(), term, is_promoted, now)
    }
}

impl Node {
    fn server(&self) -> Server {
        let postgres = self.postgres.as_ref();
        let running = postgres.filter(|it| it.stopping != Some(StopMode::Kill));
        match running.map(|it| it.epoch) {
            None => Server::Stopped,
            Some(None) => Server::Standby,
            Some(Some(epoch)) => Server::Primary { epoch: epoch.0 },
        }
    }

    fn lease_term(&self) -> Term {
        self.guard.board.map_or_default(|(epoch, deadlines)| Term {
            id: epoch.0,
            until: deadlines.suspend.as_nanos(),
        })
    }

    pub(super) fn writers_term(&self) -> Term {
        let open = self.sidecar.as_ref();
        let open = open.filter(|it| it.gate.epoch > Epoch::NONE);
        open.map_or_default(|it| Term {
            id: it.session_epoch.0,
            until: it.gate.hold_at.min(it.gate.close_at).as_nanos(),
        })
    }
}
