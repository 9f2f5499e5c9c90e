//! Directives that break processes, links, disks and running jobs.

use pgha_core::decide::StopMode;

use crate::faults::fault::Mend;
use crate::model::wal::RecordKind;
use crate::script::play::{Stage, Told};
use crate::script::{Order, Part, Work};

impl Stage {
    pub(super) fn damage(&mut self, order: Order) -> Told {
        match order {
            Order::Kill(part, who) => {
                let node = self.who(&who)?;
                return Ok(self.kill(part, node));
            }
            Order::StopPostgres(who) => {
                let node = self.who(&who)?;
                self.trial
                    .world
                    .signal(node, StopMode::Fast, "stopped by hand");
            }
            Order::StopSidecar(who) => {
                let node = self.who(&who)?;
                self.trial.world.ask_to_stop(node);
            }
            Order::Freeze(part, who) => {
                let node = self.who(&who)?;
                self.trial.world.freeze(node, part == Part::Node);
            }
            Order::Thaw(who) => {
                let node = self.who(&who)?;
                self.trial.world.mend(Mend::Node(node));
                self.trial.world.mend(Mend::Sidecar(node));
            }
            Order::Join => {
                self.trial
                    .world
                    .cut
                    .iter_mut()
                    .for_each(|row| row.fill(false));
                self.trial.world.slowed.clear();
            }
            Order::Slow(from, to, by) => {
                let link = (self.who(&from)?, self.who(&to)?);
                self.trial.world.slowed.insert(link, by);
            }
            Order::CutOneWay(from, to) => {
                let (from, to) = (self.who(&from)?, self.who(&to)?);
                self.trial.world.cut[from][to] = true;
            }
            Order::Cut(one, other) => {
                let (one, other) = (self.who(&one)?, self.who(&other)?);
                self.cut(one, other);
            }
            Order::CutOff(who) => {
                let node = self.who(&who)?;
                (0..self.trial.world.nodes.len()).for_each(|other| self.cut(node, other));
            }
            Order::Hang(who) => {
                let node = self.who(&who)?;
                self.trial.world.hang(node);
            }
            Order::Answer(who) => {
                let node = self.who(&who)?;
                if let Some(id) = self.trial.world.nodes[node].postgres.as_ref().map(|p| p.id) {
                    self.trial.world.unhang(node, id);
                }
            }
            Order::Fail(work, who) => {
                let node = self.who(&who)?;
                return self.fail(work, node);
            }
            other => return self.damage_disk(other),
        }
        Ok(Vec::new())
    }

    fn damage_disk(&mut self, order: Order) -> Told {
        match order {
            Order::Wipe(who) => {
                let node = self.who(&who)?;
                let ran = self.trial.world.nodes[node].up;
                self.trial.world.wipe(node, false);
                if !ran || self.trial.world.nodes[node].up {
                    return Err(format!(
                        "{who} keeps its data: one running node is wiped in a script, and only where somebody else has the data"
                    ));
                }
            }
            Order::WipeStore(who) => {
                let node = self.who(&who)?;
                let ran = self.trial.world.nodes[node].up;
                self.trial.world.wipe_store(node);
                if !ran || self.trial.world.nodes[node].up {
                    return Err(format!(
                        "{who} keeps its store: that of a running node is wiped, where three or more members all vote"
                    ));
                }
            }
            Order::RemoveData(who) => {
                let node = self.who(&who)?;
                if !self.trial.world.remove_data(node) {
                    return Err(format!("{who} is no primary with a sidecar"));
                }
            }
            Order::RemoveWal(who) => {
                let node = self.who(&who)?;
                return self
                    .remove_wal(node)
                    .ok_or_else(|| format!("{who} is no primary that answers"));
            }
            Order::StallDisk(who) => {
                let node = self.who(&who)?;
                self.trial.world.nodes[node].disk_stalls = true;
            }
            Order::MendDisk(who) => {
                let node = self.who(&who)?;
                self.trial.world.mend(Mend::Disk(node));
            }
            Order::StallDataDisk(who) => {
                let node = self.who(&who)?;
                self.trial.world.stall_data_disk(node);
            }
            Order::Backlog(who, span) => {
                let node = self.who(&who)?;
                self.trial.world.nodes[node].health.backlog = span;
            }
            Order::WithholdWal(who) => {
                let node = self.who(&who)?;
                self.trial.world.nodes[node].health.sends_no_wal = true;
            }
            Order::MendDataDisk(who) => {
                let node = self.who(&who)?;
                self.trial.world.mend(Mend::DataDisk(node));
            }
            Order::LeaveRoom(who, room) => {
                let node = self.who(&who)?;
                self.trial.world.nodes[node].room = room;
                self.trial.world.dirty(node);
            }
            Order::Sort(who, differently) => {
                let node = self.who(&who)?;
                self.trial.world.nodes[node].flaws.sorts_differently = differently;
                self.trial.world.dirty(node);
            }
            Order::ReplaceBinaries => {
                for n in &mut self.trial.world.nodes {
                    n.flaws.replaced = n.postgres.as_ref().map(|postgres| postgres.id);
                }
            }
            Order::DamagePage(who) => {
                let node = self.who(&who)?;
                let world = &mut self.trial.world;
                let damage = pgha_core::integrity::Corruption(world.now + node as u64);
                world.nodes[node].flaws.damage = Some(damage);
                world.dirty(node);
            }
            other => return self.operate(other),
        }
        Ok(Vec::new())
    }

    fn kill(&mut self, part: Part, node: usize) -> Vec<String> {
        match part {
            Part::Node => self.trial.world.die(node, true),
            Part::Sidecar => self.trial.world.die(node, false),
            Part::Guard => self.trial.world.guard_dies(node),
            Part::Postgres => self
                .trial
                .world
                .signal(node, StopMode::Kill, "killed by somebody"),
        }
        self.half_made(node)
    }

    fn fail(&mut self, work: Work, node: usize) -> Told {
        if !self.works(node, work) {
            let name = &self.trial.world.nodes[node].name;
            return Err(format!("{name} is at no such work now: wait for it"));
        }
        self.trial.world.job_failed(node, "somebody broke it off");
        Ok(self.half_made(node))
    }

    /// Reports a directory that holds neither the old data nor the new, which PostgreSQL would not
    /// notice.
    fn half_made(&self, node: usize) -> Vec<String> {
        let n = &self.trial.world.nodes[node];
        let text = || format!("{}: its data directory is half made", n.name);
        n.disk.marker.then(text).into_iter().collect()
    }

    fn cut(&mut self, one: usize, other: usize) {
        if one != other {
            self.trial.world.cut[one][other] = true;
            self.trial.world.cut[other][one] = true;
        }
    }

    /// A checkpoint where the slots may keep next to nothing: `max_slot_wal_keep_size` is too
    /// small.
    fn remove_wal(&mut self, node: usize) -> Option<Vec<String>> {
        let world = &mut self.trial.world;
        if !world.nodes[node].writable() {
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
        let told = lost.map(|(slot, _)| format!("{name}: what {slot} kept is removed"));
        let told = told.collect();
        world.written(node);
        world.probe_soon(node);
        Some(told)
    }
}
