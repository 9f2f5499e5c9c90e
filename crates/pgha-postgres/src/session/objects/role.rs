//! Compares a role with the declared state.

use pgha_data::config::{quote_identifier, quote_literal};

use super::declared::Role;
use super::memberships::memberships;
use super::step::{DdlStep, DdlSteps, QUERY_TIMEOUT, parameters, step};
use crate::session::scram::{is_verifier_of, verifier};
use crate::{Session, SessionError};

/// The changes that create the role or set its attributes.
pub(super) async fn attributes(session: &Session, name: &str, wanted: &Role) -> DdlSteps {
    let role = quote_identifier(name)?;
    let sql = format!(
        "SELECT * FROM pg_authid WHERE rolname = {}",
        quote_literal(name)?
    );
    let rows = session.rows(&sql, QUERY_TIMEOUT).await?;
    let has = |column| rows.first().and_then(|row| row.text(column));
    let is_new = rows.first().is_none();
    let login = wanted
        .login
        .or_else(|| (is_new && wanted.password.is_some()).then_some(true));
    let mut options = Vec::new();
    for (word, column, value) in [
        ("login", "rolcanlogin", login),
        ("superuser", "rolsuper", wanted.superuser),
        ("createdb", "rolcreatedb", wanted.createdb),
        ("createrole", "rolcreaterole", wanted.createrole),
        ("replication", "rolreplication", wanted.replication),
        ("bypassrls", "rolbypassrls", wanted.bypassrls),
        ("inherit", "rolinherit", wanted.inherit),
    ] {
        let differs = value.filter(|value| has(column) != Some(if *value { "t" } else { "f" }));
        options.extend(differs.map(|on| format!("{}{word}", if on { "" } else { "no" })));
    }
    let limit = wanted.connection_limit.map(|limit| limit.to_string());
    let limit = limit.filter(|limit| has("rolconnlimit") != Some(limit));
    options.extend(limit.map(|limit| format!("connection limit {limit}")));
    let verb = if is_new { "CREATE" } else { "ALTER" };
    let mut sql = format!("{verb} ROLE {role} {}", options.join(" "));
    if let Some(password) = &wanted.password
        && has("rolpassword").and_then(|stored| is_verifier_of(stored, password)) != Some(true)
    {
        sql = format!("{sql} PASSWORD {}", quote_literal(&verifier(password))?);
        options.push("password".to_owned());
    }
    options.splice(..0, is_new.then(|| "create".to_owned()));
    let change = (!options.is_empty()).then(|| DdlStep {
        is_secret: wanted.password.is_some(),
        ..step(options.join(", "), sql)
    });
    Ok(change.into_iter().collect())
}

/// The changes that set the role's memberships and parameters.
pub(super) async fn memberships_and_parameters(
    session: &Session,
    name: &str,
    wanted: &Role,
) -> DdlSteps {
    let role = quote_identifier(name)?;
    let oid = format!(
        "(SELECT oid FROM pg_roles WHERE rolname = {})",
        quote_literal(name)?
    );
    let row_filter = format!("setrole = {oid} AND setdatabase = 0");
    let target = format!("ROLE {role}");
    let mut steps = parameters(session, (&target, &row_filter), &wanted.parameters).await?;
    steps.extend(memberships(session, name, wanted).await?);
    Ok(steps)
}

/// The rows of `pg_shdepend` that refer to the role.
fn dependencies(name: &str) -> Result<String, SessionError> {
    Ok(format!(
        "FROM pg_shdepend LEFT JOIN pg_database AS d ON d.oid = dbid
        WHERE refclassid = 'pg_authid'::regclass AND refobjid = (SELECT oid FROM pg_roles WHERE rolname = {})",
        quote_literal(name)?
    ))
}

/// The databases in which the role has privileges. Shared objects count for the session's database.
pub(super) async fn databases_with_privileges(
    session: &Session,
    name: &str,
) -> Result<Vec<String>, SessionError> {
    let sql = format!(
        "SELECT DISTINCT coalesce(datname, current_database()) {}",
        dependencies(name)?
    );
    Ok(session.rows(&sql, QUERY_TIMEOUT).await?.first_column())
}

/// Revokes all of the role's privileges in one database. Fails if `DROP OWNED` would remove
/// anything else, in any database.
pub(super) fn revoke_all(name: &str) -> Result<String, SessionError> {
    let guard = format!(
        "DECLARE obstacles text := (SELECT string_agg(DISTINCT CASE
            WHEN classid = 'pg_auth_members'::regclass THEN 'it has granted memberships: grant them as another role, and revoke its own grants'
            WHEN deptype = 'r' THEN format('a policy in database %I references it: change the policy with `ALTER POLICY`', datname)
            WHEN dbid = 0 THEN format('it owns %s: change the `owner`', pg_describe_object(classid, objid, 0))
            ELSE format('it owns objects in database %I: run `REASSIGN OWNED BY %s TO ...` there', datname, refobjid::regrole) END, '; ')
            {} AND (deptype IN ('o', 'r') AND classid <> 'pg_default_acl'::regclass OR classid = 'pg_auth_members'::regclass
                AND EXISTS (SELECT FROM pg_auth_members WHERE grantor = refobjid AND member <> refobjid)));
        BEGIN IF obstacles IS NOT NULL THEN RAISE '%', obstacles; END IF; END",
        dependencies(name)?
    );
    Ok(format!(
        "DO {}; DROP OWNED BY {}",
        quote_literal(&guard.replace('\n', " "))?,
        quote_identifier(name)?
    ))
}

pub(super) async fn removal(session: &Session, name: &str) -> DdlSteps {
    let sql = format!(
        "SELECT 1 FROM pg_roles WHERE rolname = {}",
        quote_literal(name)?
    );
    let drop = step("DROP", format!("DROP ROLE {}", quote_identifier(name)?));
    let found = session.value(&sql, QUERY_TIMEOUT).await?;
    Ok(found.map(|_| drop).into_iter().collect())
}
