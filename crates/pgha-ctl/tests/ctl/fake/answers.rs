//! The fake member's gRPC handlers and metrics endpoint.

use pgha_proto::v1;
use pgha_proto::v1::admin_server::Admin;
use pgha_proto::v1::operate_server::Operate;
use pgha_proto::v1::readiness_server::Readiness;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tonic::{Request, Response, Status};

use super::{Answer, Change, Fake, Stream};

#[tonic::async_trait]
impl Admin for Fake {
    type SwitchoverStream = Stream;
    type FailoverStream = Stream;

    async fn status(&self, _: Request<v1::StatusRequest>) -> Answer<v1::StatusReply> {
        let age = *self.status_requests.borrow();
        self.status_requests.send_replace(age + 1);
        let later = self.status_override.lock().clone();
        let mut status = later.unwrap_or_else(|| self.status.clone());
        status.stale_ms += age;
        Ok(Response::new(status))
    }

    async fn history(&self, _: Request<v1::HistoryRequest>) -> Answer<v1::HistoryReply> {
        self.available()?;
        Ok(Response::new(v1::HistoryReply {
            entries: self.history.clone(),
        }))
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> Answer<v1::ExplainReply> {
        let epoch = request.into_inner().epoch.unwrap_or(2);
        let entry = self.history.iter().find(|entry| entry.epoch == epoch);
        let none = || Status::not_found(format!("epoch {epoch} never had a primary"));
        let entry = entry.cloned().ok_or_else(none)?;
        let journal = ["n1 released epoch 1", "n2 held the lease"];
        let steps = entry.steps.iter();
        let steps = steps.map(|step| format!("{:>6} ms {}", step.ms, step.name));
        let lines = journal
            .map(str::to_owned)
            .into_iter()
            .chain(steps)
            .collect();
        Ok(Response::new(v1::ExplainReply {
            entry: Some(entry),
            lines,
        }))
    }

    async fn doctor(&self, _: Request<v1::DoctorRequest>) -> Answer<v1::DoctorReply> {
        Ok(Response::new(v1::DoctorReply {
            findings: self.findings.clone(),
            reaches: Vec::new(),
        }))
    }

    async fn settings(&self, _: Request<v1::SettingsRequest>) -> Answer<v1::SettingsReply> {
        self.available()?;
        Ok(Response::new(self.settings.clone()))
    }

    async fn set_settings(
        &self,
        request: Request<v1::SetSettingsRequest>,
    ) -> Answer<v1::SettingsReply> {
        let request = request.into_inner();
        self.record(format!(
            "{:?} {:?} {:?}",
            request.values, request.unset, request.expected_version
        ));
        if request.values.contains_key("leese_ms") {
            let why = "leese_ms = 1 is refused: no such key";
            return Err(Status::invalid_argument(why));
        }
        if matches!(self.change, Change::LeaderChanges) && self.requests().len() <= 2 {
            let why = "this member does not lead the Raft group";
            return Err(Status::unavailable(why));
        }
        if request.no_wait {
            return Ok(Response::new(self.settings.clone()));
        }
        if matches!(self.change, Change::Hangs) {
            std::future::pending::<()>().await;
        }
        let mut after = self.settings.clone();
        after.version += 1;
        after.values.extend(request.values);
        Ok(Response::new(after))
    }

    async fn try_settings(
        &self,
        request: Request<v1::SetSettingsRequest>,
    ) -> Answer<v1::TrySettingsReply> {
        let request = request.into_inner();
        self.record(format!("try {:?} {:?}", request.values, request.unset));
        let restarts = request.values.into_keys();
        let restarts = restarts.filter_map(|key| Some(key.rsplit_once('.')?.1.to_owned()));
        Ok(Response::new(v1::TrySettingsReply {
            restarts: restarts.collect(),
        }))
    }

    async fn switchover(&self, request: Request<v1::SwitchoverRequest>) -> Answer<Stream> {
        self.record(format!("switchover {:?}", request.into_inner()));
        self.progress_stream().await
    }

    async fn failover(&self, request: Request<v1::FailoverRequest>) -> Answer<Stream> {
        self.record(format!("failover {:?}", request.into_inner()));
        self.progress_stream().await
    }

    async fn member_status(&self, _: Request<v1::MemberStatusRequest>) -> Answer<v1::StatusReply> {
        Err(Status::unimplemented(""))
    }

    async fn quorum(&self, _: Request<v1::QuorumRequest>) -> Answer<v1::QuorumReply> {
        let earlier = self.earlier_quorums.lock().pop();
        let quorum = earlier.unwrap_or_else(|| self.quorum.clone());
        Ok(Response::new(quorum))
    }

    async fn recover_quorum(
        &self,
        request: Request<v1::RecoverQuorumRequest>,
    ) -> Answer<v1::RecoverQuorumReply> {
        let request = request.into_inner();
        self.record(format!("recover {request:?}"));
        if let Change::Refuses(text) = self.change {
            return Err(Status::failed_precondition(text));
        }
        if !matches!(self.change, Change::Hangs) {
            let mut later = self.status.clone();
            later.generation = request.generation + 1;
            later.primary = Some(request.survivor);
            *self.status_override.lock() = Some(later);
        }
        Ok(Response::new(v1::RecoverQuorumReply {
            generation: request.generation + 1,
            epoch: 4,
        }))
    }
}

#[tonic::async_trait]
impl Operate for Fake {
    type MaintainStream = Stream;
    type RotateSecretStream = Stream;

    async fn order(&self, _: Request<v1::OrderRequest>) -> Answer<v1::OrderReply> {
        Err(Status::unimplemented("no test orders anything"))
    }

    async fn maintain(&self, request: Request<v1::MaintainRequest>) -> Answer<Stream> {
        let request = request.into_inner();
        self.record(format!("{:?} {}", request.what(), request.name));
        self.progress_stream().await
    }

    async fn rotate_secret(&self, _: Request<v1::RotateSecretRequest>) -> Answer<Stream> {
        Err(Status::unimplemented("no test has a secret"))
    }

    async fn events(&self, _: Request<v1::EventsRequest>) -> Answer<v1::EventsReply> {
        let events = self.events.lock().clone();
        Ok(Response::new(v1::EventsReply { events }))
    }

    async fn operations(&self, _: Request<v1::OperationsRequest>) -> Answer<v1::OperationsReply> {
        Err(Status::unimplemented("the fake records no operations"))
    }

    async fn rolling_restart(
        &self,
        _: Request<v1::RollingRestartRequest>,
    ) -> Answer<v1::OrderReply> {
        Err(Status::unimplemented("the fake records no operations"))
    }

    async fn cancel(&self, _: Request<v1::CancelRequest>) -> Answer<v1::OrderReply> {
        Err(Status::unimplemented("the fake records no operations"))
    }

    async fn track(&self, _: Request<v1::TrackRequest>) -> Answer<v1::Nothing> {
        Err(Status::unimplemented("the fake records no operations"))
    }

    async fn settled(&self, _: Request<v1::SettledRequest>) -> Answer<v1::SettledReply> {
        Ok(Response::new(v1::SettledReply {
            status: Some(self.status.clone()),
            awaits: Vec::new(),
        }))
    }

    async fn test_notify(&self, _: Request<v1::TestNotifyRequest>) -> Answer<v1::TestNotifyReply> {
        Err(Status::unimplemented("the fake notifies no target"))
    }
}

#[tonic::async_trait]
impl Readiness for Fake {
    type RehearseStream = tokio_stream::Empty<Result<v1::RehearseReply, Status>>;
    type HotPagesStream = tokio_stream::Empty<Result<v1::RemoteBytes, Status>>;

    async fn rehearse(&self, _: Request<v1::RehearseRequest>) -> Answer<Self::RehearseStream> {
        Err(Status::unimplemented("the fake runs no drill"))
    }

    async fn last_rehearsal(
        &self,
        _: Request<v1::LastRehearsalRequest>,
    ) -> Answer<v1::RehearseReply> {
        Err(Status::unimplemented("the fake runs no drill"))
    }

    async fn unlogged_tables(
        &self,
        _: Request<v1::UnloggedTablesRequest>,
    ) -> Answer<v1::UnloggedTablesReply> {
        Ok(Response::new(v1::UnloggedTablesReply::default()))
    }

    async fn note_rehearsal(
        &self,
        _: Request<v1::NoteRehearsalRequest>,
    ) -> Answer<v1::RehearseReply> {
        Err(Status::unimplemented("the fake runs no drill"))
    }

    async fn survey(&self, _: Request<v1::SurveyRequest>) -> Answer<v1::SurveyReply> {
        Err(Status::unimplemented("the fake runs no drill"))
    }

    async fn hot_pages(&self, _: Request<v1::HotPagesRequest>) -> Answer<Self::HotPagesStream> {
        Err(Status::unimplemented("the fake runs no drill"))
    }
}

/// Answers every request with these metrics, until the test ends.
pub(super) async fn serve_metrics(metrics: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let length = metrics.len();
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n");
            let mut request = [0; 1024];
            let _ = client.read(&mut request).await;
            let _ = client.write_all((head + metrics).as_bytes()).await;
        }
    });
    address
}
