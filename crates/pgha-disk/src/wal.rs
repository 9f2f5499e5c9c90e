//! Keeps WAL within the free space of its disk: lowers PostgreSQL's limits, drops slots, cancels
//! heavy writers, and triggers the removal of old files.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pgha_core::free_space::{WalRetainer, WalSpace};
use pgha_core::report::Finding;
use pgha_core::text::human_bytes;
use pgha_core::{Lsn, Settings};
use pgha_data::config::conf::read_conf;
use pgha_data::config::{INCLUDE_FILE, WalBounds, alter_system_settings};
use pgha_data::files::blocking_io;
use pgha_node::context::{Event, Node};
use pgha_node::lag::primary_wal_end;
use pgha_node::postgres::{LocalPostgres, STATEMENT_TIMEOUT};
use pgha_pgbackrest::archive;
use pgha_postgres::{CHECKPOINT_TIMEOUT, Session};
use tokio::sync::watch;

use crate::old_wal::remove_old_wal;
use crate::policy::clones::Clones;
use crate::policy::wal::{
    Retention, first_at_risk, must_delete_wal, outruns_checkpoints, should_checkpoint, slot_cutoff,
};
use crate::sql::{self, RetainedWal};
use crate::volumes::Measurement;

const FINDING_NAME: &str = "kept WAL";
/// PostgreSQL's default for `max_wal_size`.
const DEFAULT_MAX_WAL_SIZE: u64 = 1 << 30;
const DEFAULT_WAL_KEEP_SIZE: u64 = 128 << 20;
const DEFAULT_WAL_KEEP_SIZE_WITHOUT_SLOTS: u64 = 1 << 30;
/// A limit is lowered at once but raised only after this delay, so that PostgreSQL does not reload
/// at every poll.
const LIMIT_RAISE_DELAY: Duration = Duration::from_secs(30);

/// A cloning member may reboot without losing its WAL.
const CLONE_ABSENCE_MAX: Duration = Duration::from_secs(600);

/// Whether `limit` replaces the WAL limit of slots. A manually set limit takes precedence.
pub(crate) fn should_lower_slot_limit(node: &Node, limit: u64) -> bool {
    let usual = Settings::default().max_slot_wal;
    let is_usual = || {
        let state = node.joined()?.raft.state().borrow().state.clone();
        let given = node.server.as_ref()?.explicit_parameters(&state);
        Some(state.settings.max_slot_wal == usual && given.get("max_slot_wal_keep_size").is_none())
    };
    limit < usual && is_usual() == Some(true)
}

struct WalLimiter {
    node: Arc<Node>,
    server: Arc<LocalPostgres>,
    /// Open only while WAL takes much of its space.
    session: Option<Session>,
    /// PostgreSQL's current limits, the WAL space that they were computed for, and when.
    bounded: Option<(WalBounds, u64, Instant)>,
    /// The last checkpoint requested here: the oldest retained LSN at its start, and its start
    /// time.
    checkpointed: Option<(Lsn, Instant)>,
    checkpoint: Option<tokio::task::JoinHandle<()>>,
    /// The WAL retainer named in the current finding.
    warned: Option<String>,
    clones: Clones,
}

/// Limits WAL after each measurement, until the process exits.
pub(crate) async fn watch(node: Arc<Node>, mut measured: watch::Receiver<Measurement>) {
    let Some(server) = node.server.clone() else {
        return;
    };
    let mut limiter = WalLimiter {
        node,
        server,
        session: None,
        bounded: None,
        checkpointed: None,
        checkpoint: None,
        warned: None,
        clones: Clones::default(),
    };
    while measured.changed().await.is_ok() {
        let Measurement {
            wal,
            free_space: space,
            wal_limit,
            ..
        } = *measured.borrow_and_update();
        if wal.segment > 0 {
            limiter
                .poll(wal, must_delete_wal(space, wal), wal_limit)
                .await;
        }
    }
}

impl WalLimiter {
    async fn poll(&mut self, space: WalSpace, is_stuck: bool, wal_limit: Option<Lsn>) {
        let is_near = space.used >= space.size() / 4;
        let files = || blocking_io(|| archive::waiting_files(&self.server.layout.data_dir));
        let waiting = if is_near { files() * space.segment } else { 0 };
        let archive = self.limit_archive(space, waiting);
        let kept = self.query_retained_wal(is_near).await;
        let slots = kept.iter().flat_map(|kept| &kept.slots);
        let slots: Vec<_> = slots
            .filter_map(|slot| Retention::error_prefix(slot, space))
            .filter(|slot| should_lower_slot_limit(&self.node, slot.limit))
            .collect();
        let for_slots = slot_cutoff(&slots, space.segment);
        let for_clones = self.limit_for_clones(space);
        self.apply_bounds(space, for_slots.or(for_clones));
        self.warn(slots.iter().chain(&archive));
        self.warn_of_custom_archiver(space, waiting);
        if let Some(kept) = kept {
            if is_stuck {
                self.free_for_a_checkpoint(space, &kept);
            }
            let positions = kept.inserted.zip(wal_limit);
            let is_outrun = positions.is_some_and(|(end, limit)| {
                outruns_checkpoints(kept.redo, end, limit, space.segment)
            });
            let slots = kept.slots.iter().map(|slot| slot.bytes);
            let from = Lsn(kept.end.0.saturating_sub(slots.fold(waiting, u64::max)));
            self.checkpoint_if_useful(
                space,
                from,
                kept.is_replica,
                for_slots.is_some() || is_outrun,
            );
            if is_outrun {
                self.cancel_writers().await;
            }
        }
    }

    fn limit_for_clones(&mut self, space: WalSpace) -> Option<u64> {
        let joined = self.node.joined()?;
        let (applied, reports) = (
            joined.raft.state().borrow().clone(),
            joined.latest_reports(),
        );
        let state = &applied.state;
        let recent = state
            .members
            .keys()
            .filter_map(|name| reports.report_within(name, CLONE_ABSENCE_MAX));
        let recent: Vec<_> = recent.collect();
        self.clones
            .observe(&recent, primary_wal_end(state, recent.iter().copied()));
        self.clones.slot_limit(space, state.settings.max_slot_wal)
    }

    async fn cancel_writers(&self) {
        let Some(session) = &self.session else { return };
        let canceled = sql::cancel_wal_writers(session, STATEMENT_TIMEOUT).await;
        let step = "cancel the statements that write WAL";
        (self.node.findings).attempted_minor(step, canceled.as_ref().err());
        if let Some(pids) = canceled.ok().filter(|pids| !pids.is_empty()) {
            tracing::warn!(
                pids = pids.join(","),
                "the disk is full: cancelled statements that write WAL faster than checkpoints free it"
            );
        }
    }

    async fn query_retained_wal(&mut self, is_near: bool) -> Option<RetainedWal> {
        if !is_near {
            self.session = None;
            return None;
        }
        if self.session.as_ref().is_none_or(Session::is_closed) {
            let options = self.server.session_options();
            self.session = Session::connect(&options, STATEMENT_TIMEOUT).await.ok();
        }
        sql::retained_wal(self.session.as_ref()?, STATEMENT_TIMEOUT)
            .await
            .ok()
    }

    /// Passes the current limit to the archiver.
    fn limit_archive(&self, space: WalSpace, waiting: u64) -> Option<Retention> {
        let backup = self.node.config.backup.as_ref()?;
        let lowers = |limit: &u64| *limit < backup.wal_max && !backup.is_wal_max_given;
        let limit = space.limit(WalRetainer::Archive).filter(lowers);
        blocking_io(|| archive::record_free_space(&backup.directory, limit));
        Some(Retention {
            retainer: WalRetainer::Archive,
            name: "WAL archiving".to_owned(),
            limit: limit?,
            bytes: waiting,
        })
    }

    fn apply_bounds(&mut self, space: WalSpace, for_slots: Option<u64>) {
        let stays = |(_, size, at): &(_, u64, Instant)| {
            *size <= space.size() && at.elapsed() < LIMIT_RAISE_DELAY
        };
        let bounded = self.bounded.filter(stays);
        let bounded = bounded.unwrap_or_else(|| (self.bounds(space), space.size(), Instant::now()));
        self.bounded = Some(bounded);
        let bounds = WalBounds {
            max_slot_wal_keep_size: for_slots,
            ..bounded.0
        };
        if self.server.set_wal_bounds(bounds) {
            let shown =
                |bytes: Option<u64>| bytes.map_or_else(|| "as configured".to_owned(), human_bytes);
            tracing::info!(
                max_wal_size = shown(bounds.max_wal_size),
                wal_keep_size = shown(bounds.wal_keep_size),
                max_slot_wal_keep_size = shown(bounds.max_slot_wal_keep_size),
                "adjusted the WAL limits to the free disk space"
            );
            self.node.send(Event::ApplyParameters);
        }
    }

    fn bounds(&self, space: WalSpace) -> WalBounds {
        let state = self.node.joined().map(|joined| joined.raft.state());
        let uses_slots = state.is_none_or(|state| state.borrow().state.settings.use_slots);
        let usual_kept = if uses_slots {
            DEFAULT_WAL_KEEP_SIZE
        } else {
            DEFAULT_WAL_KEEP_SIZE_WITHOUT_SLOTS
        };
        let lower = space.max_wal_size(DEFAULT_MAX_WAL_SIZE);
        WalBounds {
            max_wal_size: lower.filter(|_| !has_custom_max_wal_size(&self.server.layout.data_dir)),
            wal_keep_size: space.wal_keep_size(usual_kept),
            max_slot_wal_keep_size: None,
        }
    }

    /// Warns of the WAL retainer that would be dropped first, once it exceeds half of its limit.
    fn warn<'a>(&mut self, all: impl Iterator<Item = &'a Retention>) {
        let first = first_at_risk(all);
        let name = first.map(|held| held.name.clone());
        if self.warned != name {
            self.warned = name;
            self.node
                .findings
                .set(FINDING_NAME, first.map(Retention::finding));
        }
    }

    /// Warns of a backlog of the user's `archive_command`. Only its owner can repair a gap in that
    /// archive, so none of its WAL is dropped.
    fn warn_of_custom_archiver(&self, space: WalSpace, waiting: u64) {
        let half = space.limit(WalRetainer::Archive).unwrap_or_default() / 2;
        let piles_up = self.node.config.backup.is_none() && waiting > half;
        let finding = piles_up.then(|| Finding {
            text: "WAL waiting for archive_command uses a third of the space available for WAL \
                   and will fill the disk"
                .to_owned(),
            hint: "fix archive_command: see run/postgres.log for its errors".to_owned(),
        });
        self.node.findings.set("archive_command", finding);
    }

    /// Removes unneeded WAL files, because a checkpoint has to write WAL before it removes any.
    /// Otherwise PostgreSQL would stay blocked even after the archive is repaired.
    fn free_for_a_checkpoint(&self, space: WalSpace, kept: &RetainedWal) {
        let wal_dir = self.server.layout.data_dir.join("pg_wal");
        let removed = blocking_io(|| {
            remove_old_wal(&wal_dir, kept.needed_from, space.segment, kept.archives)
        });
        (self.node.findings).attempted_minor("remove old WAL files", removed.as_ref().err());
        if let Some(files) = removed.ok().filter(|files| !files.is_empty()) {
            tracing::warn!(
                ?files,
                "removed WAL files that are no longer needed, because PostgreSQL is waiting for free space"
            );
        }
    }

    /// Requests a checkpoint if it would free needed space. PostgreSQL would wait for minutes, and
    /// then spread it.
    fn checkpoint_if_useful(
        &mut self,
        space: WalSpace,
        needed_from: Lsn,
        is_replica: bool,
        is_urgent: bool,
    ) {
        let last = self.checkpointed.map(|(from, at)| (from, at.elapsed()));
        let runs = self.checkpoint.as_ref().is_some_and(|it| !it.is_finished());
        if runs || !(is_urgent || should_checkpoint(space, needed_from, is_replica, last)) {
            return;
        }
        self.checkpointed = Some((needed_from, Instant::now()));
        let options = self.server.session_options();
        self.checkpoint = Some(tokio::spawn(async move {
            let requested = async {
                let session = Session::connect(&options, STATEMENT_TIMEOUT).await?;
                session.checkpoint(CHECKPOINT_TIMEOUT).await
            };
            if let Err(error) = requested.await {
                tracing::warn!(%error, "could not run a checkpoint to free WAL");
            }
        }));
    }
}

/// Whether the files of PostgreSQL give `max_wal_size` another value than `initdb` did.
fn has_custom_max_wal_size(data_dir: &Path) -> bool {
    const NAME: &str = "max_wal_size";
    blocking_io(|| {
        let given = read_conf(&data_dir.join("postgresql.conf")).unwrap_or_default();
        let mut given = given
            .iter()
            .filter(|it| it.name == NAME && it.value != "1GB");
        let is_user_file = |file: &Path| !file.ends_with(INCLUDE_FILE);
        given.any(|it| it.file.as_deref().is_some_and(is_user_file))
            || alter_system_settings(data_dir).contains_key(NAME)
    })
}

impl Retention {
    fn finding(&self) -> Finding {
        let (consequence, hint) = match self.retainer {
            WalRetainer::AbsentMember => (
                "the slot's member must be re-cloned",
                "start that member, fix its replication",
            ),
            WalRetainer::Archive => (
                "the WAL archive will have a gap",
                "restore access to the backup repository",
            ),
            WalRetainer::IdleSlot => (
                "the slot's consumer must resynchronize from scratch",
                "start the consumer, drop the slot",
            ),
            WalRetainer::SlowReader => (
                "the slot's consumer must resynchronize from scratch",
                "reduce writes until the consumer catches up",
            ),
        };
        let (name, limit) = (&self.name, human_bytes(self.limit));
        Finding {
            text: format!(
                "{name} is retaining more than half of the {limit} of WAL that disk space allows: \
                 at that limit pgha discards the WAL, and {consequence}"
            ),
            hint: format!("{hint}, or enlarge the disk"),
        }
    }
}
