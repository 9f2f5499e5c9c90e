//! From an accepted connection to a session: read the client's first bytes, find a server that
//! answers them, and hold the connection while there is none.

mod attempt;
mod cancel;
mod first_bytes;
mod hold;
mod plan;
mod proxy_header;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::alias_address::POOLED;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::limits::StartupSlot;
use crate::preamble::{NotOfMember, PortKind, Preamble};
use crate::protocol::{CANNOT_CONNECT_NOW, FirstPacket, NO_ENCRYPTION};
use crate::relay::{Reached, Relay, Visibility};
use crate::runtime::Worker;
use crate::shared::Shared;
use crate::stats::count;
use attempt::Failed;
use first_bytes::{Client, Unread};

/// Clients send their first packet as soon as they are connected; a client that takes longer counts
/// as silent.
const PROMPT: Duration = Duration::from_millis(250);

/// Why a connection did not become a session.
enum End {
    /// A cancel request was forwarded, or there was no server for it.
    Cancelled,
    /// The client left.
    Gone,
    /// A connection from another sidecar that this one may not serve: closed before any byte.
    NotForwarded,
    /// No server became available, or none will. `packet` determines how `why` can be sent to the
    /// client.
    Refused {
        packet: FirstPacket,
        sqlstate: &'static str,
        why: String,
    },
    /// Not PostgreSQL's protocol, or too slow.
    Rejected(Unread),
}

/// Serves one connection to its end.
pub(crate) async fn serve(
    client: TcpStream,
    peer: SocketAddr,
    port: PortKind,
    shared: Arc<Shared>,
    worker: Arc<Worker>,
) {
    // Boxed, because its state is many times that of the relay, which may live for weeks.
    if let Some(relay) = Box::pin(admit(client, peer, port, shared, worker)).await {
        relay.await;
    }
}

async fn admit(
    client: TcpStream,
    peer: SocketAddr,
    port: PortKind,
    shared: Arc<Shared>,
    worker: Arc<Worker>,
) -> Option<Relay> {
    let mut entry = Entry {
        client: Client::new(client, peer, &shared),
        port,
        shared,
        worker,
    };
    let end = match entry.admit(peer).await {
        Ok((reached, visibility)) => return Some(entry.into_relay(reached, visibility)),
        Err(end) => end,
    };
    let stats = Arc::clone(&entry.shared.stats);
    match end {
        End::Cancelled | End::Gone => {}
        End::NotForwarded => count(&stats.forward_refused_total),
        End::Refused {
            packet,
            sqlstate,
            why,
        } => {
            count(&stats.refused_total);
            tracing::debug!(%why, "connection refused");
            hold::refuse(
                &mut entry.client,
                packet,
                (sqlstate, &why),
                &entry.shared.limits,
            )
            .await;
        }
        End::Rejected(reason) => {
            count(&stats.rejected_total);
            if matches!(reason, Unread::Introduced(_)) && entry.shared.introduced.is_due() {
                tracing::warn!("{reason}");
            }
            tracing::debug!(%reason, "connection rejected");
        }
    }
    None
}

struct Entry {
    client: Client,
    port: PortKind,
    shared: Arc<Shared>,
    worker: Arc<Worker>,
}

impl Entry {
    async fn admit(&mut self, peer: SocketAddr) -> Result<(Reached, Visibility), End> {
        let (packet, size) = self.first_of_all(peer).await?;
        // A PROXY header is only valid before the first packet.
        let lacks_header = std::mem::take(&mut self.client.owes_header);
        if let FirstPacket::Forward(preamble) = packet {
            let origin = self.origin_told(size, peer);
            self.client.origin = origin.map_err(|NotOfMember| End::NotForwarded)?;
            self.client.forget(size);
            return self.admit_forwarded(preamble, peer).await;
        }
        if packet == FirstPacket::Cancel {
            cancel::pass_on(self.client.kept(), self.port, &self.shared).await;
            return Err(End::Cancelled);
        }
        // Checked last: members may be inside a trusted network, and no address rule applies to
        // cancel requests.
        if lacks_header {
            let why = format!(
                "{} is in proxy.trusted_proxies but sent no PROXY header: enable the PROXY protocol there (HAProxy: \
                 send-proxy-v2), or remove the address from proxy.trusted_proxies",
                self.client.address()
            );
            if self.shared.introduced.is_due() {
                tracing::warn!("{why}");
            }
            return Err(End::Refused {
                packet,
                sqlstate: CANNOT_CONNECT_NOW,
                why,
            });
        }
        self.negotiate(packet, size).await
    }

    /// Connects to a server. Repeats for each encryption request that the server declines, so that
    /// the following startup message can still be held and resent.
    async fn negotiate(
        &mut self,
        mut packet: FirstPacket,
        mut size: usize,
    ) -> Result<(Reached, Visibility), End> {
        let mut declined = None;
        // GSSAPI, then TLS, then plain: no client has more to offer.
        for _ in 0..3 {
            let reached = hold::reach(self, packet, declined.take()).await?;
            if !is_declined(packet, &reached.answer) {
                let visibility = visibility(packet, self.client.kept(), size);
                return Ok((reached, visibility));
            }
            self.client
                .answer(&reached.answer, &reached.pass, &self.shared.limits)
                .await?;
            self.client.forget(size);
            declined = Some(reached);
            (packet, size) = self.first_packet().await?;
            match packet {
                FirstPacket::Cancel => {
                    cancel::pass_on(self.client.kept(), self.port, &self.shared).await;
                    return Err(End::Cancelled);
                }
                FirstPacket::Forward(_) => return Err(End::NotForwarded),
                FirstPacket::DirectTls
                | FirstPacket::GssEncryption
                | FirstPacket::Ssl
                | FirstPacket::Startup => {}
            }
        }
        Err(End::Rejected(Unread::TooManyOffers))
    }

    /// The client address that the forwarding member reported. Older members, and those without the
    /// key yet, report none.
    fn origin_told(
        &self,
        size: usize,
        peer: SocketAddr,
    ) -> Result<Option<SocketAddr>, NotOfMember> {
        let Some(key) = self.shared.routes().origins.key else {
            return Ok(None);
        };
        let client = Preamble::client(&self.client.kept()[..size], &key)?;
        // To that member, a client on its own host is at 127.0.0.1.
        let is_elsewhere = |client: &SocketAddr| {
            client.ip().is_loopback() && client.ip() != POOLED && !peer.ip().is_loopback()
        };
        Ok(client.map(|client| if is_elsewhere(&client) { peer } else { client }))
    }

    /// Makes one attempt and holds nothing: the other sidecar holds its client, and a forwarded
    /// connection is never forwarded again.
    async fn admit_forwarded(
        &mut self,
        preamble: Preamble,
        peer: SocketAddr,
    ) -> Result<(Reached, Visibility), End> {
        // A member sends everything at once. A sender that does not is treated like any silent
        // client.
        let (mut packet, mut size) = self.first_of_all(peer).await?;
        let target = plan::forwarded(&self.shared, self.port, &preamble, packet);
        let candidate = target.ok_or(End::NotForwarded)?;
        if packet == FirstPacket::Cancel {
            cancel::send(self.client.kept(), candidate, &self.shared).await;
            return Err(End::Cancelled);
        }
        let reached = attempt::attempt(&mut self.client, candidate, &self.shared).await;
        let mut reached = reached.map_err(not_served)?;
        // What follows a declined offer of encryption is plain. The relay has to see it, because a
        // handover ends sessions between their transactions.
        while is_declined(packet, &reached.answer) {
            self.client
                .answer(&reached.answer, &reached.pass, &self.shared.limits)
                .await?;
            self.client.forget(size);
            (packet, size) = self.first_packet().await?;
            if matches!(packet, FirstPacket::Cancel | FirstPacket::Forward(_)) {
                return Err(End::NotForwarded);
            }
            let next = attempt::go_on(&mut self.client, reached, &self.shared).await;
            reached = next.map_err(not_served)?;
        }
        count(&self.shared.stats.forwarded_in_total);
        let visibility = visibility(packet, self.client.kept(), size);
        Ok((reached, visibility))
    }

    /// Reads the very first packet. A client that does not send it promptly takes one of its
    /// address's startup slots. Clients that reconnect after a failover are prompt and need none.
    async fn first_of_all(&mut self, peer: SocketAddr) -> Result<(FirstPacket, usize), End> {
        if let Ok(prompt) = timeout(PROMPT, self.first_packet()).await {
            return prompt;
        }
        let address = self.client.origin.unwrap_or(peer).ip();
        let Some(_slot) = StartupSlot::take(&self.shared.startups, address) else {
            return Err(End::Rejected(Unread::TooManySilent));
        };
        self.first_packet().await
    }

    async fn first_packet(&mut self) -> Result<(FirstPacket, usize), End> {
        let limit = self.shared.limits.startup_timeout;
        let packet = self.client.first_packet(limit).await;
        packet.map_err(|unread| match unread {
            Unread::Closed => End::Gone,
            unread => End::Rejected(unread),
        })
    }

    fn into_relay(self, reached: Reached, visibility: Visibility) -> Relay {
        Relay::new(self.client.into_stream(), reached, visibility, &self.worker)
    }
}

fn not_served(failed: Failed) -> End {
    match failed {
        Failed::Client => End::Gone,
        Failed::Server(why) => {
            tracing::debug!(%why, "forwarded connection not served");
            End::NotForwarded
        }
    }
}

fn is_declined(packet: FirstPacket, answer: &[u8]) -> bool {
    matches!(packet, FirstPacket::Ssl | FirstPacket::GssEncryption) && answer == [NO_ENCRYPTION]
}

/// What the relay can see of a session whose client began with `packet`.
fn visibility(packet: FirstPacket, kept: &[u8], size: usize) -> Visibility {
    match packet {
        FirstPacket::Startup => Visibility::plain(kept.get(size..).unwrap_or_default()),
        _ => Visibility::Hidden,
    }
}
