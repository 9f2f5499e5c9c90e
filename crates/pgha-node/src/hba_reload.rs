//! Watches whether PostgreSQL has loaded the current `pg_hba.conf`.

use std::sync::Arc;

use pgha_core::report::Finding;

use crate::context::{Event, Node};

const RULES: &str = "new rules for logins";

/// Works until the process ends.
pub async fn watch_hba_reload(node: Arc<Node>) {
    let Some(server) = node.server.clone() else {
        return;
    };
    loop {
        // A PostgreSQL that does not serve has another finding, which this one would hide.
        let note = |is_late: bool| {
            let finding = (is_late && node.is_serving()).then(stale_hba_finding);
            node.findings.set(RULES, finding);
        };
        server.wait_for_rules_loaded(note).await;
        // Now the previous rules are removed from the file, and the ports admit clients.
        node.send(Event::WriteAccess);
    }
}

fn stale_hba_finding() -> Finding {
    Finding {
        text: "PostgreSQL has not loaded the current pg_hba.conf: clients are kept waiting or \
               authenticated by the previous rules"
            .to_owned(),
        hint:
            "check run/postgres.log under data_dir, then restart PostgreSQL with `pgha-ctl restart`"
                .to_owned(),
    }
}
