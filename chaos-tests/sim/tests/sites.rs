//! `doctor`'s prediction for the loss of each site comes true, whatever happened before.

use std::collections::BTreeSet;

use pgha_core::operation::{Change, Operation};
use pgha_core::site_loss::{SiteLoss, predict};
use pgha_core::steps::View;
use pgha_core::{Command, Epoch, Level, Tags};
use pgha_sim::checkers::simulation::Simulation;
use pgha_sim::faults::fault::Heal;
use pgha_sim::model::Shape;
use pgha_sim::time::SECOND;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

/// The site of each data member. The witness is in `c`.
const LAYOUTS: [&str; 3] = ["aab", "aabb", "aaabb"];
const SETTINGS: [(&str, &str); 7] = [
    ("sync", "other"),
    ("sync", "auto"),
    ("sync", "same"),
    ("sync", "any"),
    ("strict", "other"),
    ("strict", "auto"),
    ("async", "any"),
];

struct Sites {
    simulation: Simulation,
    of_node: Vec<char>,
    rng: StdRng,
}

impl Sites {
    /// The members start in a random order, and get their sites before or after their votes.
    fn form(seed: u64, layout: &str, (mode, site): (&str, &str)) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut of_node: Vec<char> = layout.chars().collect();
        of_node.shuffle(&mut rng);
        of_node.push('c');
        let simulation = Simulation::growing(
            seed,
            Shape {
                data: layout.len(),
                witnesses: 1,
            },
        );
        let mut sites = Self {
            simulation,
            of_node,
            rng,
        };
        sites.run(3);
        let mut order = Vec::from_iter(1..sites.of_node.len());
        order.shuffle(&mut sites.rng);
        sites.power_off(&order);
        let tagged_at = sites.rng.random_range(0..order.len());
        for (step, node) in order.into_iter().enumerate() {
            sites.simulation.world.heal_fault(Heal::Boot(node));
            sites.run(8);
            if step == tagged_at {
                sites.tag();
            }
        }
        let before = &sites.simulation.world.truth.settings;
        let mut settings = before.clone();
        settings.set("sync.mode", mode).expect("valid");
        settings.set("sync.site", site).expect("valid");
        let change = before.change_to(&settings, Level::KNOWN).expect("valid");
        sites.propose(Command::ChangeSettings(change));
        sites
    }

    fn tag(&mut self) {
        for (node, site) in self.of_node.clone().into_iter().enumerate() {
            let name = self.simulation.world.nodes[node].name.clone();
            let change = Change::Tag {
                name,
                priority: 100,
                tags: Tags {
                    site: site.to_string(),
                    ..Tags::default()
                },
            };
            self.propose(Command::Operation(Operation {
                by: String::new(),
                at: String::new(),
                change,
            }));
        }
    }

    /// Twice, because the Raft leader may be changing.
    fn propose(&mut self, command: Command) {
        for command in [command.clone(), command] {
            if let Some(leader) = self.simulation.world.raft.leader {
                self.simulation.world.propose(leader, command);
            }
            self.run(1);
        }
    }

    fn run(&mut self, seconds: u64) {
        let end = self.simulation.world.now + seconds * SECOND;
        while self.simulation.world.now < end {
            self.simulation.step();
            assert_eq!(self.simulation.take_failure(), None);
        }
    }

    fn nodes(&self, site: char) -> Vec<usize> {
        (0..self.of_node.len())
            .filter(|node| self.of_node[*node] == site)
            .collect()
    }

    fn power_off(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.simulation.world.crash(*node, true);
        }
    }

    fn power_on(&mut self, nodes: &[usize], seconds: u64) {
        for node in nodes {
            self.simulation.world.heal_fault(Heal::Boot(*node));
        }
        self.run(seconds);
    }

    fn predict(&self, site: char) -> SiteLoss {
        let world = &self.simulation.world;
        let reports = world
            .nodes
            .iter()
            .filter_map(|it| Some(&it.sidecar.as_ref()?.last_report.as_ref()?.0));
        let view = View {
            state: &world.truth,
            reports: reports.collect(),
        };
        predict(
            &view,
            &world.raft.newest_membership().expect("formed").sets[0],
            &site.to_string(),
        )
    }

    fn is_writable(&mut self) -> bool {
        let (before, _) = self.simulation.writes();
        self.run(2);
        self.simulation.writes().0 > before
    }

    /// Powers a site off, and checks the prediction.
    fn lose(&mut self, site: char) -> SiteLoss {
        let predicted = self.predict(site);
        let (epoch, (_, lost)) = (self.simulation.world.truth.epoch, self.simulation.writes());
        self.power_off(&self.nodes(site));
        self.run(8);
        let (is_writable, has_lost) = (self.is_writable(), self.simulation.writes().1 > lost);
        let world = &self.simulation.world;
        let has_quorum = world.raft.leader.is_some_and(|it| world.has_quorum(it));
        let observed = match world.truth.primary() {
            _ if !has_quorum => SiteLoss::NoQuorum,
            None => SiteLoss::ManualFailover,
            Some(_) if !is_writable => SiteLoss::CommitsBlocked,
            Some(record) if record.epoch == epoch => SiteLoss::Unaffected,
            Some(_) if has_lost || world.truth.guaranteed_sets().is_none() => {
                SiteLoss::LossyFailover
            }
            Some(_) => SiteLoss::Failover,
        };
        assert_eq!(observed, predicted, "site {site} of {:?}", self.of_node);
        predicted
    }
}

#[test]
fn the_loss_of_each_site_goes_as_predicted() {
    // These cover each layout with each of the settings.
    let seeds = std::env::var("PGHA_SITE_SEEDS").map_or(21, |it| it.parse().expect("a number"));
    let mut seen = BTreeSet::new();
    for seed in 0..seeds {
        let (layout, settings) = (
            LAYOUTS[seed % LAYOUTS.len()],
            SETTINGS[seed % SETTINGS.len()],
        );
        println!("seed {seed}: {layout}, {settings:?}");
        let mut sites = Sites::form(seed as u64, layout, settings);
        // Long enough to cost a vote. The witness is drawn most often.
        let away = [sites
            .rng
            .random_range(0..2 * layout.len())
            .min(layout.len())];
        sites.power_off(&away);
        sites.run(70);
        sites.power_on(&away, 10);
        if sites.predict('a') == SiteLoss::NoQuorum {
            seen.insert(sites.lose('a'));
        }
        sites.power_on(&sites.nodes('a'), 50);
        let mut order = ['a', 'b', 'c'];
        order.shuffle(&mut sites.rng);
        for site in order {
            let loss = sites.lose(site);
            assert_ne!(loss, SiteLoss::NoQuorum, "site {site}");
            if matches!(settings, ("sync", "other" | "auto")) {
                assert!(loss >= SiteLoss::Failover, "site {site}: {loss:?}");
            }
            seen.insert(loss);
            sites.power_on(&sites.nodes(site), 15);
        }
        sites.simulation.count_writes();
        assert_eq!(sites.simulation.take_failure(), None);
    }
    assert_eq!(seen.len(), 6, "{seen:?}");
}

#[test]
fn a_role_with_asynchronous_commits_makes_the_failover_lossy() {
    let mut sites = Sites::form(0, "aabb", SETTINGS[0]);
    sites.run(45);
    let world = &sites.simulation.world;
    let primary = world
        .index_of(&world.truth.primary().expect("elected").node)
        .expect("a member");
    let site = sites.of_node[primary];
    assert_eq!(sites.predict(site), SiteLoss::Failover);
    let sidecar = sites.simulation.world.nodes[primary].sidecar.as_mut();
    let standbys = sidecar.and_then(|it| it.last_report.as_mut()?.0.standbys.as_mut());
    standbys.expect("reported").opted_out = Some("role app".to_owned());
    assert_eq!(sites.predict(site), SiteLoss::LossyFailover);
}

#[test]
fn a_broken_link_between_the_data_sites_moves_only_a_primary_without_standbys() {
    for (seed, leader_site) in (0..9).zip("aaabbbccc".chars()) {
        println!("seed {seed}");
        let mut sites = Sites::form(seed as u64, LAYOUTS[seed % LAYOUTS.len()], SETTINGS[0]);
        sites.run(45);
        let (one, other, leaders) = (sites.nodes('a'), sites.nodes('b'), sites.nodes(leader_site));
        let world = &mut sites.simulation.world;
        let primary = world.index_of(&world.truth.primary().expect("elected").node);
        let is_alone = other == [primary.expect("a member")];
        let expected = (
            Epoch(world.truth.epoch.0 + u64::from(is_alone)),
            world.raft.newest_membership().cloned().expect("formed"),
        );
        let votes = |node: &usize| {
            world.nodes[*node]
                .disk
                .raft_id
                .is_some_and(|id| expected.1.sets[0].contains(&id))
        };
        let leader = leaders.into_iter().find(votes).expect("each site votes");
        world.elect(leader);
        // The witness is not available as the Raft leader at first.
        let now = world.nodes[leader].now(world.now);
        world.nodes[leader]
            .sidecar
            .as_mut()
            .expect("it runs")
            .raft
            .transfer_tried = Some(now);
        for (from, to) in one
            .iter()
            .flat_map(|from| other.iter().map(move |to| (*from, *to)))
        {
            (world.cut[from][to], world.cut[to][from]) = (true, true);
        }
        for seconds in [10, 70] {
            sites.run(seconds);
            assert!(sites.is_writable());
            assert!(!sites.simulation.world.truth.sync_set().names().is_empty());
        }
        assert_eq!(sites.predict('c'), SiteLoss::NoQuorum);
        let world = &mut sites.simulation.world;
        world.cut.iter_mut().for_each(|row| row.fill(false));
        sites.run(20);
        let world = &sites.simulation.world;
        assert_eq!(
            (world.truth.epoch, world.raft.newest_membership()),
            (expected.0, Some(&expected.1))
        );
        assert!(
            "abc"
                .chars()
                .all(|site| sites.predict(site) >= SiteLoss::Failover)
        );
    }
}
