//! How a role differs from what a file says.

use pgha_data::config::{quote_identifier, quote_literal};

use super::step::{LOOK_MAX, Step, Steps, parameters, step};
use super::wanted::Role;
use crate::Session;
use crate::session::scram::{is_verifier_of, verifier};

/// What makes the role, or sets its attributes.
pub(super) async fn attributes(session: &Session, name: &str, wanted: &Role) -> Steps {
    let role = quote_identifier(name)?;
    let sql = format!(
        "SELECT * FROM pg_authid WHERE rolname = {}",
        quote_literal(name)?
    );
    let rows = session.rows(&sql, LOOK_MAX).await?;
    let has = |column| rows.first().and_then(|row| row.text(column));
    let is_new = rows.first().is_none();
    let login = wanted
        .login
        .or_else(|| (is_new && wanted.password.is_some()).then_some(true));
    let mut words = Vec::new();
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
        words.extend(differs.map(|on| format!("{}{word}", if on { "" } else { "no" })));
    }
    let limit = wanted.connection_limit.map(|limit| limit.to_string());
    let limit = limit.filter(|limit| has("rolconnlimit") != Some(limit));
    words.extend(limit.map(|limit| format!("connection limit {limit}")));
    let verb = if is_new { "CREATE" } else { "ALTER" };
    let mut sql = format!("{verb} ROLE {role} {}", words.join(" "));
    if let Some(password) = &wanted.password
        && has("rolpassword").and_then(|stored| is_verifier_of(stored, password)) != Some(true)
    {
        sql = format!("{sql} PASSWORD {}", quote_literal(&verifier(password))?);
        words.push("password".to_owned());
    }
    words.splice(..0, is_new.then(|| "create".to_owned()));
    let change = (!words.is_empty()).then(|| Step {
        is_secret: wanted.password.is_some(),
        ..step(words.join(", "), sql)
    });
    Ok(change.into_iter().collect())
}

/// What sets its groups and parameters.
pub(super) async fn relations(session: &Session, name: &str, wanted: &Role) -> Steps {
    let role = quote_identifier(name)?;
    let oid = format!(
        "(SELECT oid FROM pg_roles WHERE rolname = {})",
        quote_literal(name)?
    );
    let is_its = format!("setrole = {oid} AND setdatabase = 0");
    let target = format!("ROLE {role}");
    let mut steps = parameters(session, (&target, &is_its), &wanted.parameters).await?;
    let Some(groups) = &wanted.member_of else {
        return Ok(steps);
    };
    let sql = format!(
        "SELECT pg_get_userbyid(roleid) AS name, grantor::regrole FROM pg_auth_members WHERE member = {oid}"
    );
    let (rows, mut kept) = (session.rows(&sql, LOOK_MAX).await?, Vec::new());
    for row in rows.iter() {
        let group: String = row.required("name")?;
        if groups.contains(&group) {
            kept.push(group);
            continue;
        }
        let mut sql = format!("REVOKE {} FROM {role}", quote_identifier(&group)?);
        // From then on a membership counts once for each role that has granted it. `regrole` quotes the name.
        if session.version().major >= 16 {
            sql = format!("{sql} GRANTED BY {}", row.required::<String>("grantor")?);
        }
        steps.push(step(format!("leave {group}"), sql));
    }
    for group in groups.iter().filter(|group| !kept.contains(group)) {
        let sql = format!("GRANT {} TO {role}", quote_identifier(group)?);
        steps.push(step(format!("join {group}"), sql));
    }
    Ok(steps)
}

pub(super) async fn removal(session: &Session, name: &str) -> Steps {
    let sql = format!(
        "SELECT 1 FROM pg_roles WHERE rolname = {}",
        quote_literal(name)?
    );
    let drop = step("DROP", format!("DROP ROLE {}", quote_identifier(name)?));
    let found = session.value(&sql, LOOK_MAX).await?;
    Ok(found.map(|_| drop).into_iter().collect())
}
