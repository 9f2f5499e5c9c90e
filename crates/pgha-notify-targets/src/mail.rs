//! Sends notifications by SMTP.

use std::error::Error as _;
use std::io;
use std::path::{Path, PathBuf};

use lettre::address::Envelope;
use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::{SmtpConnection, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::transport::smtp::response::Category;
use lettre::{SmtpTransport, Transport};

use crate::{Message, RESPONSE_TIMEOUT, SendError, heading, trust};

/// The port that uses implicit TLS instead of STARTTLS.
const IMPLICIT_TLS_PORT: u16 = 465;

/// Mail recipients and their SMTP server.
#[derive(Clone, Debug, PartialEq)]
pub struct Mail {
    pub to: Vec<Mailbox>,
    pub from: Mailbox,
    pub host: String,
    pub port: u16,
    /// Whether the connection to the server requires TLS.
    pub tls: bool,
    /// User and password.
    pub login: Option<(String, String)>,
    /// The server's certificate or its authority, where the host does not trust it (PEM).
    pub ca_file: Option<PathBuf>,
}

impl Mail {
    /// Sends one mail with all messages.
    pub fn send(&self, messages: &[Message]) -> Result<(), SendError> {
        let failed =
            |what: &str, error: &dyn std::fmt::Display| SendError::Failed(format!("{what}{error}"));
        let texts: Vec<String> = messages.iter().map(Message::lines).collect();
        // Use the last message's id: a retry may contain more messages, and must not be taken for a
        // duplicate of the first mail.
        let id = messages.last().map(|message| message.id.as_str());
        let id = id.unwrap_or_default();
        let mut mail = lettre::Message::builder()
            .from(self.from.clone())
            .subject(heading(messages))
            .message_id(Some(message_id(id)))
            .header(ContentType::TEXT_PLAIN);
        for recipient in &self.to {
            mail = mail.to(recipient.clone());
        }
        let mail = mail
            .body(texts.join("\n\n"))
            .map_err(|error| failed("could not build the email: ", &error))?;
        let (content, all) = (mail.formatted(), mail.envelope());
        let Err(rejected) = self.deliver(all, &content)? else {
            return Ok(());
        };
        // The library gives up at the first recipient that the server rejects.
        let mut errors = Vec::new();
        for recipient in all.to() {
            let envelope = Envelope::new(all.from().cloned(), vec![recipient.clone()]);
            let envelope = envelope.map_err(|error| failed("", &error))?;
            if let Err(error) = self.deliver(&envelope, &content)? {
                errors.push(format!("{recipient}: {error}"));
            }
        }
        match errors.len() {
            0 => Ok(()),
            count if count == all.to().len() => Err(SendError::Failed(rejected)),
            _ => Err(SendError::Incomplete(errors.join("; "))),
        }
    }

    /// Makes one delivery. The inner error says that the server has rejected an address.
    fn deliver(
        &self,
        envelope: &Envelope,
        content: &[u8],
    ) -> Result<Result<(), String>, SendError> {
        let at_server = |what: &str| format!("{}:{}: {what}", self.host, self.port);
        let sent = match &self.ca_file {
            Some(path) => self.send_with_ca_file(envelope, content, path),
            None => self.send_with_system_roots(envelope, content),
        };
        let Err(error) = sent.map_err(|error| SendError::Failed(at_server(&error)))? else {
            return Ok(Ok(()));
        };
        let text = at_server(&match is_timeout(&error) {
            true => format!("no response within {} s", RESPONSE_TIMEOUT.as_secs()),
            false => error_chain(&error),
        });
        // These are the codes 55x (RFC 5321, 4.2.3).
        let is_about_mail = error
            .status()
            .is_some_and(|it| it.category == Category::MailSystem);
        match error.is_permanent() && is_about_mail {
            true => Ok(Err(text)),
            false => Err(SendError::Failed(text)),
        }
    }

    /// Sends the mail, trusting the host's certificate authorities. The inner error is the
    /// server's.
    fn send_with_system_roots(
        &self,
        envelope: &Envelope,
        content: &[u8],
    ) -> Result<Result<(), SmtpError>, String> {
        let tls = if self.tls {
            let parameters = TlsParameters::builder(self.host.clone());
            let parameters = parameters
                .build_rustls()
                .map_err(|error| error_chain(&error))?;
            if self.port == IMPLICIT_TLS_PORT {
                Tls::Wrapper(parameters)
            } else {
                Tls::Required(parameters)
            }
        } else {
            Tls::None
        };
        let mut transport = SmtpTransport::builder_dangerous(&self.host)
            .port(self.port)
            .tls(tls)
            .timeout(Some(RESPONSE_TIMEOUT));
        if let Some(login) = self.credentials() {
            transport = transport.credentials(login);
        }
        Ok(transport.build().send_raw(envelope, content).map(drop))
    }

    /// Sends the mail, trusting `ca_file`. The library cannot do that check, so it happens after
    /// the handshake and before the password or mail is sent.
    fn send_with_ca_file(
        &self,
        envelope: &Envelope,
        content: &[u8],
        ca_file: &Path,
    ) -> Result<Result<(), SmtpError>, String> {
        let parameters = TlsParameters::builder(self.host.clone())
            .dangerous_accept_invalid_certs(true)
            .dangerous_accept_invalid_hostnames(true)
            .build_rustls()
            .map_err(|error| error_chain(&error))?;
        let hello = ClientId::default();
        let is_implicit_tls = self.port == IMPLICIT_TLS_PORT;
        let address = (self.host.as_str(), self.port);
        let limit = Some(RESPONSE_TIMEOUT);
        let first = (self.tls && is_implicit_tls).then_some(&parameters);
        let connect = || {
            let mut server = SmtpConnection::connect(address, limit, &hello, first, None)?;
            if self.tls && !is_implicit_tls {
                server.starttls(&parameters, &hello)?;
            }
            let chain = self.tls.then(|| server.certificate_chain()).transpose()?;
            Ok((server, chain))
        };
        let (mut server, chain) = match connect() {
            Ok(connected) => connected,
            Err(error) => return Ok(Err(error)),
        };
        if let Some(chain) = chain {
            trust::check(ca_file, &self.host, &chain)?;
        }
        Ok(self.submit(&mut server, envelope, content))
    }

    fn submit(
        &self,
        server: &mut SmtpConnection,
        envelope: &Envelope,
        content: &[u8],
    ) -> Result<(), SmtpError> {
        if let Some(login) = self.credentials() {
            server.auth(&[Mechanism::Plain, Mechanism::Login], &login)?;
        }
        server.send(envelope, content)?;
        // The mail has been accepted, even if `QUIT` fails.
        let _ = server.quit();
        Ok(())
    }

    fn credentials(&self) -> Option<Credentials> {
        let (user, password) = self.login.clone()?;
        Some(Credentials::new(user, password))
    }
}

/// A valid Message-ID (RFC 5322, 3.6.4). Mail servers reject colons, which timestamps contain.
fn message_id(id: &str) -> String {
    let plain = |c: char| {
        let is_plain = c.is_ascii_alphanumeric() || "/-_+".contains(c);
        if is_plain { c } else { '-' }
    };
    let id: String = id.chars().map(plain).collect();
    format!("<{id}@pgha>")
}

/// Whether the error is a timeout, which a socket reports as `WouldBlock`.
fn is_timeout(error: &SmtpError) -> bool {
    let cause = error
        .source()
        .and_then(|cause| cause.downcast_ref::<io::Error>());
    error.is_timeout() || cause.is_some_and(|cause| cause.kind() == io::ErrorKind::WouldBlock)
}

/// The error with its causes. The top-level error only states that the connection failed.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `dot-atom-text`, as RFC 5322 calls it.
    #[test]
    fn every_identifier_is_one_that_mail_servers_take() {
        for id in [
            "n1.example/2026-12-24T06:09:52.002Z/began",
            "5a/17",
            "ä b..c@d>",
        ] {
            let made = message_id(id);
            let inner = made.trim_matches(['<', '>']);
            let (left, right) = inner.split_once('@').expect("two parts");
            let is_atom = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~".contains(c);
            assert!(left.chars().all(is_atom) && right == "pgha", "{made}");
        }
        assert_eq!(message_id("5a/17"), "<5a/17@pgha>");
    }
}
