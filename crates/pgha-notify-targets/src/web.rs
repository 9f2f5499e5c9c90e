//! Sends notifications to webhooks over HTTP.

use std::path::PathBuf;
use std::sync::Arc;

use serde_json::Value;
use ureq::Agent;
use ureq::tls::{Certificate, RootCerts, TlsConfig, TlsProvider};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector as _, TcpConnector};

use crate::{Message, RESPONSE_TIMEOUT, SendError, bodies, trust};

/// Size limit of a request to a chat. Teams accepts 28 KB, Slack 40,000 characters.
const CHAT_BYTES_MAX: usize = 24 * 1024;
/// How many characters of an error response are shown.
const SHOWN_MAX: usize = 200;

/// A webhook endpoint.
#[derive(Clone, Debug, PartialEq)]
pub struct Hook {
    pub url: String,
    pub form: Form,
    /// The server's certificate or its authority, where the host does not trust it (PEM).
    pub ca_file: Option<PathBuf>,
}

/// The format of the request body.
#[derive(Clone, Debug, PartialEq)]
pub enum Form {
    /// [`Message`] as JSON, signed if there is a secret.
    Plain { secret: Option<String> },
    /// For an incoming webhook of Slack or a compatible chat.
    Slack,
    /// For a workflow of Microsoft Teams.
    Teams,
    /// For the events of PagerDuty.
    PagerDuty { routing_key: String },
}

impl Hook {
    const fn is_chat(&self) -> bool {
        matches!(self.form, Form::Slack | Form::Teams)
    }

    /// How many messages fit into one request. A chat drops or truncates an oversized one;
    /// applications get one message at a time.
    pub(crate) fn batch_size(&self, messages: &[Message]) -> usize {
        let mut count = messages.len().min(1);
        if !self.is_chat() {
            return count;
        }
        while count < messages.len() && self.body(&messages[..=count]).len() <= CHAT_BYTES_MAX {
            count += 1;
        }
        count
    }

    fn body(&self, messages: &[Message]) -> String {
        let body = match &self.form {
            Form::Plain { .. } => bodies::plain(messages),
            Form::Slack => bodies::slack(messages),
            Form::Teams => bodies::teams(messages),
            Form::PagerDuty { routing_key } => bodies::pagerduty(messages, routing_key),
        };
        body.to_string()
    }

    /// Sends the messages in one request.
    pub fn send(&self, messages: &[Message]) -> Result<(), SendError> {
        let failed = |error: String| SendError::Failed(error);
        let body = self.body(messages);
        let agent = self.agent().map_err(failed)?;
        let mut request = agent
            .post(&self.url)
            .header("Content-Type", "application/json");
        if let Form::Plain {
            secret: Some(secret),
        } = &self.form
        {
            request = request.header("X-Pgha-Signature", bodies::signature(secret, &body));
        }
        let answer = request
            .send(&body)
            .map_err(|error| failed(error.to_string()))?;
        let status = answer.status();
        if status.is_success() && !self.is_chat() {
            return Ok(());
        }
        let moved_to = answer.headers().get("Location");
        let moved_to = moved_to.and_then(|location| location.to_str().ok());
        let moved_to = moved_to.filter(|_| status.is_redirection());
        let moved_to = moved_to.map(|location| format!("moved to {location}; "));
        let response_body = answer.into_body().read_to_string().unwrap_or_default();
        if status.is_success() && !is_refusal(&response_body) {
            return Ok(());
        }
        // Servers repeat the path, which is the credential of most webhooks.
        let path = self.url.splitn(4, '/').nth(3).unwrap_or_default();
        let response_body = moved_to.unwrap_or_default() + &response_body;
        let response_body = pgha_core::redact::without(&response_body, path);
        let response_body: String = crate::one_line(&response_body)
            .chars()
            .take(SHOWN_MAX)
            .collect();
        let text = format!("the server returned {status}: {response_body}");
        Err(match status.as_u16() {
            // The server rejects this particular body, so a retry would not help.
            400 | 413 | 422 => SendError::Refused(text),
            _ => SendError::Failed(text),
        })
    }

    fn agent(&self) -> Result<Agent, String> {
        let config = Agent::config_builder()
            .timeout_global(Some(RESPONSE_TIMEOUT))
            .http_status_as_error(false)
            // A redirected request would be repeated without its body, as in a browser, and be
            // answered with 200.
            .max_redirects(0)
            .user_agent(concat!("pgha/", env!("CARGO_PKG_VERSION")));
        if let Some(path) = &self.ca_file {
            let connector =
                ().chain(ConnectProxyConnector::default())
                    .chain(TcpConnector::default())
                    .chain(trust::Trusting(trust::connector(path)?));
            let resolver = DefaultResolver::default();
            return Ok(Agent::with_parts(config.build(), connector, resolver));
        }
        let tls = TlsConfig::builder()
            .provider(TlsProvider::Rustls)
            .unversioned_rustls_crypto_provider(Arc::new(pgha_tls::crypto_provider()))
            .root_certs(roots())
            .build();
        Ok(config.tls_config(tls).build().into())
    }
}

/// Some chats answer every request with 200, and report errors in the body.
fn is_refusal(response_body: &str) -> bool {
    let answer: Value = serde_json::from_str(response_body).unwrap_or_default();
    let is_false = |key: &str| answer.get(key) == Some(&Value::Bool(false));
    is_false("ok") || is_false("success") || response_body.contains("message delivery failed")
}

/// The host's trusted CAs. They are read each time, because package updates change them.
fn roots() -> RootCerts {
    let found = rustls_native_certs::load_native_certs().certs;
    let found = found
        .iter()
        .map(|der| Certificate::from_der(der).to_owned());
    RootCerts::Specific(Arc::new(found.collect()))
}

#[cfg(test)]
mod tests {
    use pgha_core::notification::Topic;

    use super::*;
    use crate::tests::message;

    /// Teams drops a message of more than 28 KB after reporting success.
    #[test]
    fn a_batch_fits_the_size_limit_of_a_chat() {
        let long = "x".repeat(1000);
        let messages: Vec<Message> = (0..200)
            .map(|number| message(Topic::Problem(format!("member n{number}")), &long))
            .collect();
        for (form, expected) in [(Form::Teams, 2..30), (Form::Slack, 2..30)] {
            let hook = Hook {
                url: String::new(),
                form,
                ca_file: None,
            };
            let count = hook.batch_size(&messages);
            assert!(expected.contains(&count), "{count}");
            assert!(hook.body(&messages[..count]).len() <= CHAT_BYTES_MAX);
            assert_eq!(hook.batch_size(&messages[..1]), 1);
        }
    }

    #[test]
    fn a_refusal_is_detected_despite_a_success_status() {
        for refusal in [
            r#"{"ok":false,"error":"channel_is_archived"}"#,
            r#"{"success": false}"#,
            "Webhook message delivery failed with error: Microsoft Teams endpoint returned HTTP error 413",
        ] {
            assert!(is_refusal(refusal), "{refusal}");
        }
        for good in ["ok", "1", "", r#"{"ok":true}"#] {
            assert!(!is_refusal(good), "{good}");
        }
    }
}
