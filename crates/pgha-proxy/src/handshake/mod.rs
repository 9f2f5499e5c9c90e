//! From an accepted connection to a session: read the client's first bytes, find a server that
//! answers them, and hold the connection while there is none.

mod attempt;
mod backend;
mod cancel;
mod first_bytes;
mod hold;
mod member;
mod plan;
pub(crate) mod proxy_header;
mod waiting;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::clients::POOLED;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::limits::StartupSlot;
use crate::port_test;
use crate::preamble::{Forwarded, PortKind, Preamble};
use crate::protocol::{CANNOT_CONNECT_NOW, FirstPacket, NO_ENCRYPTION};
use crate::relay::{Relay, Visibility};
use crate::runtime::Worker;
use crate::shared::Shared;
use crate::stats::count;
use attempt::{Server, Upstream};
use first_bytes::{Client, StartupError};
use waiting::AttemptError;

/// Clients send their first packet as soon as they are connected; a client that takes longer counts
/// as silent.
const FIRST_PACKET_GRACE: Duration = Duration::from_millis(250);

/// Why a connection did not become a session.
enum HandshakeEnd {
    /// A cancel request was forwarded, or there was no server for it.
    Cancelled,
    /// The client left.
    ClientGone,
    /// A connection from another sidecar that this one may not serve: closed before any byte.
    ForwardRefused,
    /// No server became available, or none will. `packet` determines how `why` can be sent to the
    /// client.
    Refused {
        packet: FirstPacket,
        sqlstate: &'static str,
        why: String,
    },
    /// Not PostgreSQL's protocol, or too slow.
    Rejected(StartupError),
}

/// Serves one connection to its end.
pub(crate) async fn serve(
    client: TcpStream,
    peer: SocketAddr,
    port: PortKind,
    shared: Arc<Shared>,
    worker: Arc<Worker>,
) {
    // Boxed, because its state is many times that of a session, which may live for weeks.
    let admitted = admit(client, peer, port, Arc::clone(&shared));
    let Some((client, upstream, visibility)) = Box::pin(admitted).await else {
        return;
    };
    let Upstream {
        server,
        answer,
        permit,
        load: _load,
    } = upstream;
    match server {
        Server::Backend(backend) => {
            backend
                .watch((client, port), permit, &shared, &worker)
                .await;
        }
        Server::Member(server) => {
            Relay::new(
                (client.into_stream(), server),
                answer,
                permit,
                visibility,
                &worker,
            )
            .await;
        }
    }
}

async fn admit(
    client: TcpStream,
    peer: SocketAddr,
    port: PortKind,
    shared: Arc<Shared>,
) -> Option<(Client, Upstream, Visibility)> {
    let mut handshake = Handshake {
        client: Client::new(client, peer, &shared),
        port,
        shared,
    };
    let end = match handshake.admit(peer).await {
        Ok((upstream, visibility)) => return Some((handshake.client, upstream, visibility)),
        Err(end) => end,
    };
    let stats = Arc::clone(&handshake.shared.stats);
    match end {
        HandshakeEnd::Cancelled | HandshakeEnd::ClientGone => {}
        HandshakeEnd::ForwardRefused => count(&stats.forward_refused_total),
        HandshakeEnd::Refused {
            packet,
            sqlstate,
            why,
        } => {
            count(&stats.refused_total);
            tracing::debug!(%why, "connection refused");
            hold::refuse(
                &mut handshake.client,
                packet,
                (sqlstate, &why),
                &handshake.shared.limits,
            )
            .await;
        }
        HandshakeEnd::Rejected(reason) => {
            count(&stats.rejected_total);
            if matches!(reason, StartupError::UntrustedProxyHeader(_))
                && handshake.shared.proxy_header_warnings.is_due()
            {
                tracing::warn!("{reason}");
            }
            tracing::debug!(%reason, "connection rejected");
        }
    }
    None
}

struct Handshake {
    client: Client,
    port: PortKind,
    shared: Arc<Shared>,
}

impl Handshake {
    async fn admit(&mut self, peer: SocketAddr) -> Result<(Upstream, Visibility), HandshakeEnd> {
        let (packet, size) = self.read_initial_packet().await?;
        // A PROXY header is only valid before the first packet.
        let lacks_header = std::mem::take(&mut self.client.expects_proxy_header);
        if let FirstPacket::Forward(preamble) = packet {
            let has_origin = self.consume_preamble(size, peer)?;
            let upstream = self.admit_forwarded(preamble, has_origin).await?;
            return Ok((upstream, Visibility::Hidden));
        }
        if packet == FirstPacket::Startup && port_test::is_request(self.client.buffered()) {
            if port_test::can_hand_over(&self.shared).await {
                let (request, limit) = (self.client.buffered(), self.shared.limits.answer_timeout);
                let _gone = self.client.send(request, limit).await;
            }
            return Err(HandshakeEnd::ClientGone);
        }
        if packet == FirstPacket::Cancel {
            cancel::forward(self.client.buffered(), self.port, &self.shared).await;
            return Err(HandshakeEnd::Cancelled);
        }
        // Checked last: members may be inside a trusted network, and no address rule applies to
        // cancel requests.
        if lacks_header {
            let why = format!(
                "{} is in proxy.trusted_proxies but sent no PROXY header: enable the PROXY protocol there (HAProxy: \
                 send-proxy-v2), or remove the address from proxy.trusted_proxies",
                self.client.address()
            );
            if self.shared.proxy_header_warnings.is_due() {
                tracing::warn!("{why}");
            }
            return Err(HandshakeEnd::Refused {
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
    ) -> Result<(Upstream, Visibility), HandshakeEnd> {
        let mut declined = None;
        // GSSAPI, then TLS, then plain: no client has more to offer.
        for _ in 0..3 {
            let upstream = hold::wait_for_server(self, packet, declined.take()).await?;
            if !is_declined(packet, &upstream.answer) {
                let visibility = visibility(packet, self.client.buffered(), size);
                return Ok((upstream, visibility));
            }
            self.client
                .forward_response(&upstream.answer, &upstream.permit, &self.shared.limits)
                .await?;
            self.client.consume(size);
            declined = Some(upstream);
            (packet, size) = self.first_packet().await?;
            match packet {
                FirstPacket::Cancel => {
                    cancel::forward(self.client.buffered(), self.port, &self.shared).await;
                    return Err(HandshakeEnd::Cancelled);
                }
                FirstPacket::Forward(_) => return Err(HandshakeEnd::ForwardRefused),
                FirstPacket::DirectTls
                | FirstPacket::GssEncryption
                | FirstPacket::Ssl
                | FirstPacket::Startup => {}
            }
        }
        Err(HandshakeEnd::Rejected(StartupError::TooManyOffers))
    }

    /// Consumes the preamble of another member, and returns whether it named the client.
    fn consume_preamble(&mut self, size: usize, peer: SocketAddr) -> Result<bool, HandshakeEnd> {
        let key = self.shared.routes().origins.key;
        let forwarded = key.and_then(|key| Preamble::open(&self.client.buffered()[..size], &key));
        self.client.consume(size);
        match forwarded.ok_or(HandshakeEnd::ForwardRefused)? {
            Forwarded::Client(client) => {
                // To that member, a client on its own host is at 127.0.0.1.
                let is_elsewhere = client.ip().is_loopback()
                    && client.ip() != POOLED
                    && !peer.ip().to_canonical().is_loopback();
                self.client.origin = if is_elsewhere { peer } else { client };
                return Ok(true);
            }
            Forwarded::Cancel(request) => self.client.replace_buffered(request),
            Forwarded::Anonymous => {}
        }
        Ok(false)
    }

    /// Makes one attempt and holds nothing: the other sidecar holds its client, and a forwarded
    /// connection is never forwarded again.
    async fn admit_forwarded(
        &mut self,
        preamble: Preamble,
        has_origin: bool,
    ) -> Result<Upstream, HandshakeEnd> {
        // A member sends everything at once. A sender that does not is treated like any silent
        // client.
        let (mut packet, mut size) = self.read_initial_packet().await?;
        let target = plan::forwarded(&self.shared, self.port, &preamble, packet);
        let candidate = target.ok_or(HandshakeEnd::ForwardRefused)?;
        if packet == FirstPacket::Cancel {
            let request = cancel::Request::plain(self.client.buffered());
            cancel::send(request, candidate, &self.shared).await;
            return Err(HandshakeEnd::Cancelled);
        }
        // Under the address of the forwarding member, the client could match rules that are not its
        // own.
        if !has_origin {
            return Err(HandshakeEnd::ForwardRefused);
        }
        let upstream = attempt::attempt(&mut self.client, candidate, true, &self.shared).await;
        let mut upstream = upstream.map_err(|error| self.not_served(error, packet))?;
        while is_declined(packet, &upstream.answer) {
            self.client
                .forward_response(&upstream.answer, &upstream.permit, &self.shared.limits)
                .await?;
            self.client.consume(size);
            (packet, size) = self.first_packet().await?;
            if matches!(packet, FirstPacket::Cancel | FirstPacket::Forward(_)) {
                return Err(HandshakeEnd::ForwardRefused);
            }
            let next =
                attempt::continue_unencrypted(&mut self.client, upstream, &self.shared).await;
            upstream = next.map_err(|error| self.not_served(error, packet))?;
        }
        count(&self.shared.stats.forwarded_in_total);
        Ok(upstream)
    }

    fn not_served(&self, error: AttemptError, packet: FirstPacket) -> HandshakeEnd {
        match hold::retry_reason(error, packet, &self.shared) {
            Ok(why) => {
                tracing::debug!(%why, "could not serve forwarded connection");
                HandshakeEnd::ForwardRefused
            }
            Err(end) => end,
        }
    }

    /// Reads the very first packet. A client that does not send it promptly takes one of its
    /// address's startup slots. Clients that reconnect after a failover are prompt and need none.
    async fn read_initial_packet(&mut self) -> Result<(FirstPacket, usize), HandshakeEnd> {
        if let Ok(prompt) = timeout(FIRST_PACKET_GRACE, self.first_packet()).await {
            return prompt;
        }
        let address = self.client.address();
        let Some(_slot) = StartupSlot::take(&self.shared.startups, address) else {
            return Err(HandshakeEnd::Rejected(StartupError::TooManySilent));
        };
        self.first_packet().await
    }

    async fn first_packet(&mut self) -> Result<(FirstPacket, usize), HandshakeEnd> {
        let limit = self.shared.limits.startup_timeout;
        let packet = self.client.first_packet(limit).await;
        packet.map_err(|error| match error {
            StartupError::Closed => HandshakeEnd::ClientGone,
            error => HandshakeEnd::Rejected(error),
        })
    }
}

fn is_declined(packet: FirstPacket, answer: &[u8]) -> bool {
    matches!(packet, FirstPacket::Ssl | FirstPacket::GssEncryption) && answer == [NO_ENCRYPTION]
}

/// What the relay can see of a session whose client began with `packet`.
fn visibility(packet: FirstPacket, buffered: &[u8], size: usize) -> Visibility {
    match packet {
        FirstPacket::Startup => Visibility::plain(buffered.get(size..).unwrap_or_default()),
        _ => Visibility::Hidden,
    }
}
