//! Directives that break processes, links, disks and running jobs.

use pgha_core::decide::StopMode;

use crate::faults::fault::Heal;
use crate::model::tree::Postgres;
use crate::model::wal::RecordKind;
use crate::script::play::{DirectiveResult, ScriptRunner};
use crate::script::{Component, Directive, MemberRef, ScriptJob};

impl ScriptRunner {
    pub(super) fn inject_fault(&mut self, directive: Directive) -> DirectiveResult {
        match directive {
            Directive::Kill(part, who) => {
                let node = self.resolve(&who)?;
                return Ok(self.kill(part, node));
            }
            Directive::StopPostgres(who) => {
                let node = self.resolve(&who)?;
                self.simulation
                    .world
                    .signal(node, StopMode::Fast, "stopped by hand");
            }
            Directive::StopSidecar(who) => {
                let node = self.resolve(&who)?;
                self.simulation.world.request_shutdown(node);
            }
            Directive::Freeze(part, who) => {
                let node = self.resolve(&who)?;
                self.simulation.world.freeze(node, part == Component::Node);
            }
            Directive::Thaw(who) => {
                let node = self.resolve(&who)?;
                self.simulation.world.heal_fault(Heal::Node(node));
                self.simulation.world.heal_fault(Heal::Sidecar(node));
            }
            Directive::HealLinks => {
                self.simulation
                    .world
                    .cut
                    .iter_mut()
                    .for_each(|row| row.fill(false));
                self.simulation.world.link_delays.clear();
            }
            Directive::Slow(from, to, by) => {
                let link = (self.resolve(&from)?, self.resolve(&to)?);
                self.simulation.world.link_delays.insert(link, by);
            }
            Directive::CutOneWay(from, to) => {
                let (from, to) = (self.resolve(&from)?, self.resolve(&to)?);
                self.simulation.world.cut[from][to] = true;
            }
            Directive::Cut(one, other) => {
                let (one, other) = (self.resolve(&one)?, self.resolve(&other)?);
                self.cut(one, other);
            }
            Directive::CutOff(who) => {
                let node = self.resolve(&who)?;
                (0..self.simulation.world.nodes.len()).for_each(|other| self.cut(node, other));
            }
            Directive::Hang(who) => {
                let node = self.resolve(&who)?;
                self.simulation.world.hang(node);
            }
            Directive::OverrideStandbys(who) => {
                let node = self.resolve(&who)?;
                self.simulation.world.override_standby_names(node);
            }
            Directive::HangReceiver(who) => self.postgres(&who)?.has_stuck_receiver = true,
            Directive::IncompleteRecord(who) => self.postgres(&who)?.has_incomplete_record = true,
            Directive::Sessions(who, count) => self.postgres(&who)?.idle_sessions = count,
            Directive::Unhang(who) => {
                let node = self.resolve(&who)?;
                if let Some(id) = self.simulation.world.nodes[node]
                    .postgres
                    .as_ref()
                    .map(|p| p.id)
                {
                    self.simulation.world.unhang(node, id);
                }
            }
            Directive::Fail(work, who) => {
                let node = self.resolve(&who)?;
                return self.fail_job(work, node);
            }
            other => return self.inject_disk_fault(other),
        }
        Ok(Vec::new())
    }

    fn postgres(&mut self, who: &MemberRef) -> Result<&mut Postgres, String> {
        let node = self.resolve(who)?;
        self.simulation.world.nodes[node]
            .postgres
            .as_mut()
            .ok_or_else(|| format!("PostgreSQL is not running on {who}"))
    }

    fn inject_disk_fault(&mut self, directive: Directive) -> DirectiveResult {
        match directive {
            Directive::Wipe(who) => {
                let node = self.resolve(&who)?;
                let ran = self.simulation.world.nodes[node].up;
                self.simulation.world.wipe(node, false);
                if !ran || self.simulation.world.nodes[node].up {
                    return Err(format!(
                        "{who} keeps its data: one running node is wiped in a script, and only where somebody else has the data"
                    ));
                }
            }
            Directive::WipeStore(who) => {
                let node = self.resolve(&who)?;
                let ran = self.simulation.world.nodes[node].up;
                self.simulation.world.wipe_store(node);
                if !ran || self.simulation.world.nodes[node].up {
                    return Err(format!(
                        "{who} keeps its store: that of a running node is wiped, where three or more members all vote"
                    ));
                }
            }
            Directive::RemoveData(who) => {
                let node = self.resolve(&who)?;
                if !self.simulation.world.remove_data(node) {
                    return Err(format!("{who} is no primary with a sidecar"));
                }
            }
            Directive::RemoveWal(who) => {
                let node = self.resolve(&who)?;
                return self
                    .remove_wal(node)
                    .ok_or_else(|| format!("{who} is no primary that answers"));
            }
            Directive::StallDisk(who) => {
                let node = self.resolve(&who)?;
                self.simulation.world.nodes[node].disk_stalls = true;
            }
            Directive::HealDisk(who) => {
                let node = self.resolve(&who)?;
                self.simulation.world.heal_fault(Heal::Disk(node));
            }
            Directive::StallDataDisk(who) => {
                let node = self.resolve(&who)?;
                self.simulation.world.stall_data_disk(node);
            }
            Directive::Backlog(who, span) => {
                let node = self.resolve(&who)?;
                self.simulation.world.nodes[node].health.backlog = span;
            }
            Directive::WithholdWal(who, withholds) => {
                let node = self.resolve(&who)?;
                self.simulation.world.nodes[node].health.sends_no_wal = withholds;
            }
            Directive::HealDataDisk(who) => {
                let node = self.resolve(&who)?;
                self.simulation.world.heal_fault(Heal::DataDisk(node));
            }
            Directive::SetFreeSpace(who, free_space) => {
                let node = self.resolve(&who)?;
                self.simulation.world.nodes[node].free_space = free_space;
                self.simulation.world.mark_dirty(node);
            }
            Directive::SetCollationMismatch(who, mismatch) => {
                let node = self.resolve(&who)?;
                self.simulation.world.nodes[node]
                    .integrity
                    .collation_mismatch = mismatch;
                self.simulation.world.mark_dirty(node);
            }
            Directive::ReplaceBinaries => {
                for n in &mut self.simulation.world.nodes {
                    n.integrity.replaced = n.postgres.as_ref().map(|postgres| postgres.id);
                }
            }
            Directive::CorruptPage(who) => {
                let node = self.resolve(&who)?;
                let world = &mut self.simulation.world;
                let corruption = pgha_core::integrity::Corruption(world.now + node as u64);
                world.nodes[node].integrity.corruption = Some(corruption);
                world.mark_dirty(node);
            }
            other => return self.operate(other),
        }
        Ok(Vec::new())
    }

    fn kill(&mut self, part: Component, node: usize) -> Vec<String> {
        match part {
            Component::Node => self.simulation.world.crash(node, true),
            Component::Sidecar => self.simulation.world.crash(node, false),
            Component::Guard => self.simulation.world.kill_guard(node),
            Component::Postgres => {
                self.simulation
                    .world
                    .signal(node, StopMode::Kill, "killed by somebody");
            }
        }
        self.report_incomplete_data(node)
    }

    fn fail_job(&mut self, work: ScriptJob, node: usize) -> DirectiveResult {
        if !self.is_running_job(node, work) {
            let name = &self.simulation.world.nodes[node].name;
            return Err(format!("{name} is at no such work now: wait for it"));
        }
        self.simulation
            .world
            .job_failed(node, "somebody broke it off");
        Ok(self.report_incomplete_data(node))
    }

    /// Reports a directory that holds neither the old data nor the new, which PostgreSQL would not
    /// notice.
    fn report_incomplete_data(&self, node: usize) -> Vec<String> {
        let n = &self.simulation.world.nodes[node];
        let text = || format!("{}: its data directory is half made", n.name);
        n.disk.marker.then(text).into_iter().collect()
    }

    fn cut(&mut self, one: usize, other: usize) {
        if one != other {
            self.simulation.world.cut[one][other] = true;
            self.simulation.world.cut[other][one] = true;
        }
    }

    /// A checkpoint where the slots may keep next to nothing: `max_slot_wal_keep_size` is too
    /// small.
    fn remove_wal(&mut self, node: usize) -> Option<Vec<String>> {
        let world = &mut self.simulation.world;
        if !world.nodes[node].is_writable() {
            return None;
        }
        let id = world.nodes[node].postgres.as_ref().map(|p| p.id);
        let streams = |n: &crate::model::node::Node| {
            let receiver = n.postgres.as_ref().and_then(|p| p.receiver.as_ref());
            let receiver = receiver.filter(|r| r.from == node && r.attached == id);
            receiver.map(|receiver| receiver.slot.clone())
        };
        let used: Vec<String> = world.nodes.iter().filter_map(streams).collect();
        let origin = world.fresh_id();
        let name = world.nodes[node].name.clone();
        let data = world.nodes[node].disk.data.as_mut()?;
        let timeline = data.timeline();
        data.append(112, timeline, RecordKind::Background, origin);
        data.control_timeline = timeline;
        data.redo = data.end();
        let needed = data.slots.iter().filter(|(slot, _)| used.contains(slot));
        let kept = needed.map(|(_, lsn)| *lsn).fold(data.end(), Ord::min);
        data.kept_from = data.kept_from.max(kept);
        let lost = data.slots.iter().filter(|(_, lsn)| **lsn < data.kept_from);
        let output = lost.map(|(slot, _)| format!("{name}: what {slot} kept is removed"));
        let output = output.collect();
        world.on_wal_written(node);
        world.probe_soon(node);
        Some(output)
    }
}
