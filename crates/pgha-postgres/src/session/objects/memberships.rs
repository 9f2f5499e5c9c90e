//! Compares a role's memberships with `member_of` and `inherit`.
//!
//! Since PostgreSQL 16 a membership exists once per grantor, with its own INHERIT and SET options
//! (manual, "GRANT").

use pgha_data::config::{quote_identifier, quote_literal};

use super::declared::Role;
use super::step::{DdlSteps, QUERY_TIMEOUT, step};
use crate::Session;

const OPTIONS_SINCE: u32 = 16;

/// `is_creator`: a role with CREATEROLE gets ADMIN from the bootstrap superuser on each role that
/// it creates. `regrants`: statements that let other roles keep the memberships which this role has
/// granted them.
const OPTIONS: &str = "inherit_option, set_option, rolcreaterole AND admin_option AND grantor = 10 AS is_creator,
    ' GRANTED BY ' || grantor::regrole AS granted_by, (
        SELECT string_agg(statement, '') FROM (
            SELECT format('GRANT %s TO %s WITH ADMIN %s, INHERIT %s, SET %s; ', roleid::regrole, member::regrole,
                bool_or(admin_option)::text, bool_or(inherit_option)::text, bool_or(set_option)::text) AS statement
            FROM pg_auth_members WHERE roleid = m.roleid AND member <> m.member AND grantor IN (10, m.member)
            GROUP BY roleid, member HAVING bool_or(grantor = m.member)
        ) AS dependents
    ) AS regrants";
const NO_OPTIONS: &str = "true AS inherit_option, true AS set_option, false AS is_creator, NULL AS granted_by, NULL AS regrants";

pub(super) async fn memberships(session: &Session, name: &str, wanted: &Role) -> DdlSteps {
    let role = quote_identifier(name)?;
    let has_options = session.version().major >= OPTIONS_SINCE;
    let sql = format!(
        "SELECT pg_get_userbyid(roleid) AS name, rolinherit, {} FROM pg_auth_members AS m JOIN pg_roles AS r ON r.oid = member
        WHERE rolname = {} ORDER BY 1",
        if has_options { OPTIONS } else { NO_OPTIONS },
        quote_literal(name)?
    );
    let rows = session.rows(&sql, QUERY_TIMEOUT).await?;
    let (mut steps, mut joined) = (Vec::new(), Vec::new());
    for row in rows.iter() {
        let group: String = row.required("name")?;
        let quoted = quote_identifier(&group)?;
        let by = row.text("granted_by").unwrap_or_default();
        let (inherits, can_set) = (row.flag("inherit_option"), row.flag("set_option"));
        let is_member = inherits || can_set;
        if wanted
            .member_of
            .as_ref()
            .is_some_and(|groups| !groups.contains(&group))
        {
            let regrants = row.text("regrants").unwrap_or_default();
            let sql = match (row.flag("is_creator"), is_member) {
                (true, false) => continue,
                (true, true) => {
                    format!("GRANT {quoted} TO {role} WITH INHERIT false, SET false{by}")
                }
                (false, _) => format!("{regrants}REVOKE {quoted} FROM {role}{by} CASCADE"),
            };
            steps.push(step(format!("leave {group}"), sql));
        } else if is_member {
            let inherit = wanted.inherit.unwrap_or(inherits);
            if has_options && inherit != inherits {
                let text = format!("{}inherit from {group}", if inherit { "" } else { "no" });
                steps.push(step(
                    text,
                    format!("GRANT {quoted} TO {role} WITH INHERIT {inherit}{by}"),
                ));
            }
            joined.extend((inherit || can_set).then_some(group));
        }
    }
    // A plain GRANT would leave the options of an existing ADMIN-only grant unchanged.
    let options = rows.first().filter(|_| has_options);
    let options = options
        .map(|row| format!(" WITH INHERIT {}, SET true", row.flag("rolinherit")))
        .unwrap_or_default();
    for group in wanted
        .member_of
        .iter()
        .flatten()
        .filter(|group| !joined.contains(group))
    {
        let sql = format!("GRANT {} TO {role}{options}", quote_identifier(group)?);
        steps.push(step(format!("join {group}"), sql));
    }
    Ok(steps)
}
