//! `pgha-ctl pool`: how busy the connection poolers are.

use pgha_proto::json::status::Member;
use pgha_proto::v1::Pool;
use serde::Serialize;

use super::status;
use crate::error::Result;
use crate::output;
use crate::session::Session;

#[derive(Serialize)]
struct MemberPool {
    member: String,
    #[serde(flatten)]
    pool: Pool,
}

pub(crate) async fn run(session: &Session) -> Result {
    let members = status::fetch(session).await?.members;
    let findings = format_findings(&members);
    let pools: Vec<MemberPool> = members.into_iter().flat_map(member_pools).collect();
    session.print(&pools, |pools| text(pools, &findings))
}

/// Formats one line for each pooler that is down or degraded.
fn format_findings(members: &[Member]) -> String {
    let findings = members.iter().flat_map(|member| {
        member
            .troubles
            .iter()
            .map(|finding| (&member.name, finding))
    });
    let of_poolers = findings.filter(|(_, finding)| finding.name.ends_with("pooler"));
    of_poolers
        .map(|(name, finding)| format!("{name}: {}: {}\n", finding.text, finding.way_out))
        .collect()
}

fn member_pools(member: Member) -> impl Iterator<Item = MemberPool> {
    let pools = member.pools.into_iter();
    pools.map(move |pool| MemberPool {
        member: member.name.clone(),
        pool,
    })
}

fn text(pools: &[MemberPool], findings: &str) -> String {
    if pools.is_empty() {
        let none = "no member is running a pooler: set pooler.listen in a member's configuration to enable it\n";
        return if findings.is_empty() { none } else { findings }.to_owned();
    }
    let headings = [
        "MEMBER", "PORT", "TARGET", "CLIENTS", "WAITING", "SESSIONS", "STATE",
    ];
    let row = |MemberPool { member, pool }: &MemberPool| {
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
    output::format_table(&headings, pools.iter().map(row)) + findings
}
