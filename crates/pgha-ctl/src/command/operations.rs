//! `pgha-ctl operations`: lists, follows and cancels operations.

use std::time::Duration;

use pgha_core::operation::RefusalCode;
use pgha_proto::v1;

use super::change::{print, print_done};
use super::follow::{fetch, result_of, submitted_only, until_ended};
use super::operate::MEMBER_TIMEOUT;
use crate::cli::operate::OperationsCommand;
use crate::credentials::caller_name;
use crate::error::{CtlError, Result};
use crate::output::{self, note, on_one_line};
use crate::session::Session;

pub(crate) async fn run(session: &Session, command: Option<OperationsCommand>) -> Result {
    let contact = session.contact().await?;
    if !contact.status.quorum {
        note("warning: this member has no quorum, so its records may be out of date");
    }
    match command {
        None | Some(OperationsCommand::List) => {
            session.print(&fetch(session, None).await?, |all| table(all))
        }
        Some(OperationsCommand::Follow { id }) => follow(session, id).await,
        Some(OperationsCommand::Cancel { id, wait }) => cancel(session, id, wait.no_wait).await,
    }
}

async fn follow(session: &Session, id: String) -> Result {
    if fetch(session, Some(id.clone())).await?.is_empty() {
        let text = format!(
            "there is no operation {}: see `pgha-ctl operations list`",
            on_one_line(&id)
        );
        return Err(CtlError::Refused(text));
    }
    session.effects.set_operation(Some(id.clone()));
    let ended = until_ended(session, &id, session.timeout_or(Duration::MAX)).await?;
    print(session, result_of(ended)?)
}

async fn cancel(session: &Session, id: String, no_wait: bool) -> Result {
    let mut client = session.operate_client().await?;
    let request = v1::CancelRequest {
        id: id.clone(),
        by: caller_name(),
    };
    note(&session.send_once(client.cancel(request)).await?.text);
    if no_wait {
        return print(session, submitted_only(session));
    }
    let ended = until_ended(session, &id, session.timeout_or(MEMBER_TIMEOUT)).await?;
    if ended.reason.as_deref() == Some(RefusalCode::Canceled.as_str()) {
        return print_done(session, format!("{}: {}", ended.title, ended.text));
    }
    Err(CtlError::Refused(format!(
        "operation {id} ended before it could be canceled ({}): {}",
        ended.outcome, ended.text
    )))
}

fn table(operations: &[v1::Operation]) -> String {
    if operations.is_empty() {
        return "no operations have been requested yet\n".to_owned();
    }
    let row = |it: &v1::Operation| {
        let text = match it.text.is_empty() || it.text == it.title {
            true => it.title.clone(),
            false => format!("{}: {}", it.title, it.text),
        };
        [&it.id, &it.at, &it.by, &it.outcome, &text].map(|cell| on_one_line(cell))
    };
    output::format_table(
        &["ID", "STARTED", "BY", "OUTCOME", "OPERATION"],
        operations.iter().map(row),
    )
}
