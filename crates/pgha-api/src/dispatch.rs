//! Runs a request's handler on another runtime than that of its connection.

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// The handler runs to its end, even if the client disconnects.
pub(crate) async fn run_on(runtime: &Handle, request: Request, next: Next) -> Response {
    join_handler(runtime.spawn(next.run(request))).await
}

/// A handler is canceled or panics only when the process exits. Its change may have taken effect,
/// so the caller gets a closed connection: it would take an error for a refusal.
async fn join_handler<T>(handler: JoinHandle<T>) -> T {
    match handler.await {
        Ok(answer) => answer,
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_canceled_handler_gives_no_answer() {
        let handler = tokio::spawn(std::future::pending::<()>());
        handler.abort();
        let answer = tokio::time::timeout(Duration::from_millis(50), join_handler(handler));
        assert!(answer.await.is_err());
    }
}
