//! `pgha-ctl pool`: how busy the connection poolers are.

use pgha_proto::json::status::Member;
use pgha_proto::v1::Pool;
use serde::Serialize;

use super::status;
use crate::error::Result;
use crate::output;
use crate::session::Session;

#[derive(Serialize)]
struct PoolOfMember {
    member: String,
    #[serde(flatten)]
    pool: Pool,
}

pub(crate) async fn run(session: &Session) -> Result {
    let members = status::ask(session).await?.members;
    let troubles = troubles(&members);
    let pools: Vec<PoolOfMember> = members.into_iter().flat_map(of_member).collect();
    session.print(&pools, |pools| text(pools, &troubles))
}

/// Formats one line for each pooler that is down or degraded.
fn troubles(members: &[Member]) -> String {
    let troubles = members.iter().flat_map(|member| {
        member
            .troubles
            .iter()
            .map(|trouble| (&member.name, trouble))
    });
    let of_poolers = troubles.filter(|(_, trouble)| trouble.name.ends_with("pooler"));
    of_poolers
        .map(|(name, trouble)| format!("{name}: {}: {}\n", trouble.text, trouble.way_out))
        .collect()
}

fn of_member(member: Member) -> impl Iterator<Item = PoolOfMember> {
    let pools = member.pools.into_iter();
    pools.map(move |pool| PoolOfMember {
        member: member.name.clone(),
        pool,
    })
}

fn text(pools: &[PoolOfMember], troubles: &str) -> String {
    if pools.is_empty() {
        let none = "no member runs a pooler: set pooler.listen in its configuration\n";
        return if troubles.is_empty() { none } else { troubles }.to_owned();
    }
    let headings = [
        "MEMBER", "PORT", "LEADS TO", "CLIENTS", "WAITING", "SESSIONS", "STATE",
    ];
    let row = |PoolOfMember { member, pool }: &PoolOfMember| {
        [
            member.clone(),
            pool.port.to_string(),
            if pool.read_only {
                "replicas"
            } else {
                "primary"
            }
            .to_owned(),
            pool.clients.to_string(),
            pool.waiting.to_string(),
            pool.sessions.to_string(),
            if pool.paused { "paused" } else { "running" }.to_owned(),
        ]
    };
    output::of(&headings, pools.iter().map(row)) + troubles
}
