//! Compares the plans of the costliest statements under both versions.

use pgha_postgres::SessionOptions;
use pgha_proto::v1;

use crate::policy::is_worse_plan;
use crate::shadow::{Plan, Statement};

/// The statements that the old version has planned.
pub(crate) struct Plans(Vec<(Statement, Plan)>);

impl Plans {
    /// Plans the statements on the old version. Skips those that cannot be planned without their
    /// values or temporary tables.
    pub(crate) async fn collect(statements: Vec<Statement>, old: &SessionOptions) -> Self {
        let mut plans = Vec::new();
        for statement in statements {
            let plan = statement
                .plan(old)
                .await
                .ok()
                .filter(|plan| !plan.is_catalog_only);
            plans.extend(plan.map(|plan| (statement, plan)));
        }
        Self(plans)
    }

    pub(crate) async fn compare(self, new: &SessionOptions, report: &mut v1::Rehearsal) {
        report.planned = u32::try_from(self.0.len()).ok();
        for (statement, before) in self.0 {
            let (cost_after, plan_after) = match statement.plan(new).await {
                Ok(after) if !is_worse_plan(before.cost, after.cost) => continue,
                Ok(after) => (Some(after.cost), after.steps),
                Err(error) => (None, error.to_string()),
            };
            report.worse_plans.push(v1::WorsePlan {
                database: statement.database,
                statement: statement.text,
                cost_before: before.cost,
                plan_before: before.steps,
                cost_after,
                plan_after,
            });
        }
    }
}
