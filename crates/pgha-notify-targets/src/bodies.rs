//! Request bodies for webhooks, Slack, Teams and PagerDuty. Text from the cluster is never
//! interpreted as markup.

use ring::hmac;
use serde_json::{Value, json};

use crate::{Message, Stage, heading, one_line};
use pgha_core::notification::NotificationKind;

/// PagerDuty refuses longer summaries.
const SUMMARY_MAX: usize = 1000;
/// PagerDuty refuses longer deduplication keys.
const KEY_MAX: usize = 250;

pub(crate) fn plain(messages: &[Message]) -> Value {
    json!(messages.first())
}

/// The webhook signature: HMAC-SHA256 of the body, in GitHub's format.
pub(crate) fn signature(secret: &str, body: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let tag = hmac::sign(&key, body.as_bytes());
    let hex = tag.as_ref().iter().map(|byte| format!("{byte:02x}"));
    format!("sha256={}", hex.collect::<String>())
}

/// The body for Slack, which treats an unescaped `<!channel>` as a mention of everybody.
pub(crate) fn slack(messages: &[Message]) -> Value {
    let escaped = text(messages)
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;");
    json!({ "text": escaped, "mrkdwn": false })
}

/// The body for Teams. A `TextRun` shows its text verbatim, while other card elements render
/// Markdown.
pub(crate) fn teams(messages: &[Message]) -> Value {
    let block = |text: String, weight: &str| {
        json!({
            "type": "RichTextBlock",
            "inlines": [{ "type": "TextRun", "text": text, "weight": weight }],
        })
    };
    let mut body = vec![block(heading(messages), "Bolder")];
    for lines in messages.iter().map(Message::lines) {
        body.extend(lines.lines().map(|line| block(line.to_owned(), "Default")));
    }
    json!({
        "type": "message",
        "attachments": [{
            "contentType": "application/vnd.microsoft.card.adaptive",
            "content": {
                "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                "type": "AdaptiveCard",
                "version": "1.4",
                "body": body,
            },
        }],
    })
}

/// The body for PagerDuty. The end of a problem resolves the incident that its start opened.
pub(crate) fn pagerduty(messages: &[Message], routing_key: &str) -> Value {
    let Some(message) = messages.first() else {
        return Value::Null;
    };
    let short = |text: String, max: usize| text.chars().take(max).collect::<String>();
    let severity = match (message.kind, message.stage) {
        (NotificationKind::Problem, _) => "critical",
        (NotificationKind::Loss, _) => "error",
        (NotificationKind::Primary | NotificationKind::Operation, _) => "info",
    };
    let action = match message.stage {
        Stage::Ended => "resolve",
        Stage::Began | Stage::Happened => "trigger",
    };
    json!({
        "routing_key": routing_key,
        "event_action": action,
        "dedup_key": short(format!("pgha/{}/{}", message.cluster_id, message.subject), KEY_MAX),
        "payload": {
            "summary": short(heading(messages), SUMMARY_MAX),
            "source": message.cluster,
            "severity": severity,
            "timestamp": message.at,
            "custom_details": { "way_out": one_line(&message.hint) },
        },
    })
}

fn text(messages: &[Message]) -> String {
    let mut parts = vec![heading(messages)];
    parts.extend(messages.iter().map(Message::lines));
    parts.join("\n\n")
}

#[cfg(test)]
mod tests {
    use pgha_core::notification::Topic;

    use super::*;
    use crate::tests::message;

    #[test]
    fn the_signature_matches_openssl() {
        // printf '%s' '{"a":1}' | openssl dgst -sha256 -hmac secret
        let expected = "sha256=aa9e2e3575f5d7098b6caccd790888c36d5fdb63342a73bada2d6a51747a8494";
        assert_eq!(signature("secret", "{\"a\":1}"), expected);
    }

    #[test]
    fn slack_mentions_are_escaped() {
        let called = slack(&[message(Topic::Problem("x".to_owned()), "<!channel> & co")]);
        let text = called["text"].as_str().unwrap_or_default();
        assert!(
            text.contains("&lt;!channel&gt; &amp; co") && !text.contains('<'),
            "{text}"
        );
    }

    #[test]
    fn the_end_of_a_problem_resolves_its_incident() {
        let of = |about| pagerduty(&[message(about, "n3 does not answer")], "key");
        let (began, ended) = (
            of(Topic::Problem("member n3".to_owned())),
            of(Topic::Solved("member n3".to_owned())),
        );
        assert_eq!(began["dedup_key"], ended["dedup_key"]);
        let key = began["dedup_key"].as_str().expect("text");
        assert!(
            key.starts_with("pgha/5a/"),
            "another cluster may have the same name"
        );
        assert_eq!(
            [&began["event_action"], &ended["event_action"]],
            ["trigger", "resolve"]
        );
    }
}
