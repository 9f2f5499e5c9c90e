//! The catalog of actions. An action returns an error if it has evidence against an outcome.

mod actor;
mod backups;
mod disasters;
mod faults;
mod lasting;
mod maintenance;
mod membership;
mod primary;
mod repository;
mod restarts;
mod settings;
mod triggers;

use futures_util::future::LocalBoxFuture;

use crate::features::Feature;
pub(crate) use actor::Actor;

pub(crate) struct Action {
    pub(crate) name: &'static str,
    /// How often it is drawn, relative to the other actions.
    pub(crate) weight: u32,
    pub(crate) needs: Option<Feature>,
    /// The `pgha-ctl` commands that it covers.
    pub(crate) commands: &'static [&'static str],
    pub(crate) run: for<'a> fn(Actor<'a>) -> LocalBoxFuture<'a, anyhow::Result<()>>,
}

macro_rules! catalog {
    (@needs) => { None };
    (@needs $feature:ident) => { Some(Feature::$feature) };
    ($($weight:literal $name:literal $(if $feature:ident)? => $run:path $(, $command:literal)*;)*) => {
        &[$(Action {
            name: $name,
            weight: $weight,
            needs: catalog!(@needs $($feature)?),
            commands: &[$($command),*],
            run: |actor| Box::pin($run(actor)),
        }),*]
    };
}

/// Each line has a weight, a name, the required feature, a function, and the covered commands.
pub(crate) const ALL: &[Action] = catalog! {
    6 "switchover" => primary::switchover, "switchover";
    1 "scheduled-switchover" => primary::schedule_switchover, "switchover";
    2 "failover" => primary::failover, "failover";
    4 "rehearse" => primary::rehearse, "rehearse";
    3 "promote-standby" if StandbyCluster => primary::promote_standby,
        "promote-cluster", "demote-cluster";
    3 "restart" => restarts::restart, "restart";
    3 "rolling-restart" => restarts::rolling, "restart", "operations follow";
    2 "minor-upgrade" => restarts::minor_upgrade, "upgrade postgres";
    2 "reinit" => restarts::reinit, "reinit";
    3 "reinit-in-place" if Backups => restarts::reinit_in_place, "reinit";
    3 "stop" => membership::stop, "stop", "start";
    2 "drain" => membership::drain, "drain", "undrain";
    2 "pause" => membership::pause, "pause", "resume";
    2 "remove-member" => membership::remove, "member remove", "member add";
    2 "rotate-secret" if Secret => membership::rotate_secret, "secret rotate";
    1 "revoke-identity" if Secret => membership::revoke_identity,
        "identity revoke", "identity unrevoke";
    2 "parameter" => settings::parameter, "settings set";
    2 "sync-mode" => settings::sync_mode, "settings set", "settings apply";
    1 "edit-settings" => settings::edit, "settings edit";
    1 "apply" => settings::apply, "apply";
    1 "tag" => settings::tag, "member set";
    1 "reload" => maintenance::reload, "reload";
    1 "checkpoint" => maintenance::checkpoint, "checkpoint";
    1 "verify" => maintenance::verify, "verify", "accept-collation";
    2 "vacuum" => maintenance::vacuum;
    3 "backup" if Backups => backups::backup, "backup now";
    1 "check-backup" if Backups => backups::check, "backup check", "backup prove";
    1 "restore" if Backups => backups::restore, "restore", "restore cancel";
    2 "repository-outage" if Backups => backups::outage;
    2 "kill-postmaster" => faults::kill_postmaster;
    1 "kill-guard" => faults::kill_guard;
    2 "kill-sidecar" => faults::kill_sidecar;
    2 "kill-host" => faults::kill_host;
    2 "cancel-commits" => faults::cancel_commits;
    2 "terminate-commits" => faults::terminate_commits;
    2 "shut-down-host" => faults::shut_down_host;
    2 "freeze" => faults::freeze;
    2 "isolate" => faults::isolate;
    2 "partial-cut" => faults::partial_cut;
    1 "lease-lapse" => faults::lease_lapse;
    1 "blackout" => faults::blackout;
    1 "several-hosts" => faults::several_hosts;
    10 "lose-site" if Sites => faults::lose_site;
    4 "cut-sites" if Sites => faults::cut_sites;
    1 "slow-switchover" => triggers::slow_switchover;
    3 "during-promotion" => triggers::during_promotion;
    2 "restart-during-promotion" if PromotionHook => triggers::restart_during_promotion;
    2 "during-shutdown" => triggers::during_shutdown;
    1 "during-suspension" => triggers::during_suspension;
    1 "during-clone" => triggers::during_clone;
    2 "restart-during-reinit" => triggers::restart_during_reinit;
    1 "during-backup" if Backups => triggers::during_backup;
    1 "during-outage" => triggers::during_outage;
    2 "cancel" => triggers::cancel, "operations cancel";
};

/// After the other actions, a seed has one of these faults, which the cluster has to get around.
pub(crate) const LASTING: &[Action] = catalog! {
    5 "lasting-cut" => lasting::cut;
    2 "lasting-packet-loss" => lasting::packet_loss;
    4 "lasting-gray-link" => lasting::gray_link;
    1 "lasting-slow-link" => lasting::slow_link;
    1 "lasting-hang" => lasting::hang;
    2 "lasting-query" => lasting::query;
};

/// A seed ends with one of these. They rewrite the history, so the other oracles run before.
pub(crate) const DISASTERS: &[Action] = catalog! {
    2 "rollback" if Backups => disasters::rollback, "restore accept";
    2 "snapshot-revert" if Backups => disasters::snapshot_revert;
    2 "damaged-file" if Backups => repository::damaged_file;
    2 "cloned-hosts" if Backups => repository::cloned_hosts;
    4 "site-switch" if StandbyCluster => disasters::site_switch;
};
