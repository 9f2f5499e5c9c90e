//! Draws a seed's features and actions. A seed fixes the plan, but not the cluster's timing.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::actions::{self, Action};
use crate::features::{Feature, Features};

/// Restrictions for reproducing a failure. An empty list restricts nothing.
#[derive(Default)]
pub(crate) struct Selection {
    actions: Vec<&'static Action>,
    lasting: Option<&'static Action>,
    disaster: Option<&'static Action>,
    features: Features,
}

impl Selection {
    pub(crate) fn parse(names: &[String]) -> anyhow::Result<Self> {
        let mut selection = Self::default();
        for name in names {
            if let Some(action) = actions::ALL.iter().find(|action| action.name == name) {
                selection.actions.push(action);
            } else if let Some(action) = actions::LASTING.iter().find(|action| action.name == name)
            {
                selection.lasting = Some(action);
            } else if let Some(action) =
                actions::DISASTERS.iter().find(|action| action.name == name)
            {
                selection.disaster = Some(action);
            } else if let Ok(feature) = Feature::from_str(name, false) {
                selection.features.0.insert(feature);
            } else {
                let all = Features(Feature::value_variants().iter().copied().collect());
                anyhow::bail!("`{name}` is neither an action (see --list) nor a feature ({all})");
            }
        }
        Ok(selection)
    }
}

pub(crate) struct Step {
    /// Counted from the first action.
    pub(crate) at: Duration,
    pub(crate) action: &'static Action,
    /// Each action has its own generator, so that timing does not affect the other actions' choices.
    pub(crate) seed: u64,
}

pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) features: Features,
    pub(crate) steps: Vec<Step>,
    pub(crate) lasting: Step,
    pub(crate) disaster: Option<Step>,
    pub(crate) length: Duration,
}

impl Plan {
    pub(crate) fn draw(seed: u64, length: Duration, only: &Selection) -> anyhow::Result<Self> {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut features = Features::draw(seed, &mut rng);
        if !only.features.0.is_empty() {
            features = only.features.clone();
        }
        let mut candidates = only.actions.clone();
        features.0.extend(
            candidates
                .iter()
                .chain(&only.disaster)
                .filter_map(|action| action.needs),
        );
        let is_possible = |action: &&Action| action.needs.is_none_or(|it| features.has(it));
        if candidates.is_empty() {
            candidates = actions::ALL.iter().filter(is_possible).collect();
        }
        let (mut steps, mut at) = (Vec::new(), Duration::ZERO);
        while at < length {
            let action = *candidates.choose_weighted(&mut rng, |action| action.weight)?;
            steps.push(Step {
                at,
                action,
                seed: rng.random(),
            });
            // Without long gaps the cluster would never recover, and would refuse most commands.
            let longest = if rng.random_bool(0.25) { 12_000 } else { 3_500 };
            at += Duration::from_millis(rng.random_range(0..longest));
        }
        let disasters: Vec<_> = actions::DISASTERS.iter().filter(is_possible).collect();
        let drawn = disasters
            .choose_weighted(&mut rng, |action| action.weight)
            .ok()
            .copied();
        let disaster = only.disaster.or(drawn).map(|action| Step {
            at: length,
            action,
            seed: rng.random(),
        });
        let drawn = actions::LASTING.choose_weighted(&mut rng, |action| action.weight)?;
        let lasting = Step {
            at: length,
            action: only.lasting.unwrap_or(drawn),
            seed: rng.random(),
        };
        Ok(Self {
            lasting,
            seed,
            features,
            steps,
            disaster,
            length,
        })
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: {}", self.seed, self.features)?;
        for step in self
            .steps
            .iter()
            .chain([&self.lasting])
            .chain(&self.disaster)
        {
            write!(f, "\n{:7.1} s  {}", step.at.as_secs_f64(), step.action.name)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn plan(seed: u64, only: &[&str]) -> Plan {
        let only: Vec<_> = only.iter().map(ToString::to_string).collect();
        Plan::draw(
            seed,
            Duration::from_secs(75),
            &Selection::parse(&only).unwrap(),
        )
        .unwrap()
    }

    #[test]
    fn a_seed_fixes_the_plan() {
        assert_eq!(plan(7, &[]).to_string(), plan(7, &[]).to_string());
    }

    #[test]
    fn every_action_and_feature_is_drawn() {
        let plans: Vec<_> = (1..=100).map(|seed| plan(seed, &[])).collect();
        let steps = plans.iter().flat_map(|plan| {
            plan.steps
                .iter()
                .chain([&plan.lasting])
                .chain(&plan.disaster)
        });
        let names: BTreeSet<_> = steps.map(|step| step.action.name).collect();
        assert_eq!(
            names.len(),
            actions::ALL.len() + actions::LASTING.len() + actions::DISASTERS.len()
        );
        for feature in Feature::value_variants() {
            assert!(plans.iter().any(|plan| plan.features.has(*feature)));
            assert!(!names.contains(feature.to_string().as_str()));
        }
    }

    #[test]
    fn a_selected_action_brings_its_feature() {
        let plan = plan(1, &["strict", "backup"]);
        assert_eq!(plan.features.to_string(), "strict,backups");
        assert!(plan.steps.iter().all(|step| step.action.name == "backup"));
        assert!(Selection::parse(&["bakup".to_owned()]).is_err());
    }
}
