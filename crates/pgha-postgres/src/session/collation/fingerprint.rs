//! The collations in use, and how each sorts on this host.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio_postgres::error::SqlState;

use crate::session::{Session, SessionError};

/// A collation in a database, both by OID. A standby can only sort by a collation that exists in
/// some database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CollationRef {
    pub(super) database: u32,
    pub(super) collation: u32,
}

/// The collation `default`.
const DEFAULT: u32 = 100;
/// The result where this host lacks the locale or the library.
pub(super) const MISSING: &str = "missing";

/// Lists the databases with a name for each one's default collation, or NULL if that needs no
/// library. The columns differ by version, so they are read through JSON. Templates are skipped, as
/// a session would block copying them.
pub const DATABASE_COLLATIONS: &str = "SELECT oid, datname, CASE
        WHEN j->>'datlocprovider' = 'i'
            THEN concat_ws(' ', 'ICU', j->>'daticulocale', j->>'datlocale', hashtext(j->>'daticurules'))
        WHEN coalesce(j->>'datlocprovider', 'c') = 'c' AND datcollate NOT IN ('C', 'POSIX') THEN 'libc ' || datcollate
    END || ' ' || pg_encoding_to_char(encoding) AS name
    FROM pg_database AS d, to_jsonb(d) AS j WHERE datallowconn AND datconnlimit <> -2 AND NOT datistemplate";

/// Lists this database's library-provided collations, with a name for each.
const NAMED_COLLATIONS: &str = "SELECT oid, CASE collprovider
        WHEN 'i' THEN concat_ws(' ', 'ICU', collcollate, j->>'colliculocale', j->>'colllocale', hashtext(j->>'collicurules'))
        ELSE 'libc ' || collcollate
    END || ' ' || getdatabaseencoding() AS name
    FROM pg_collation AS c, to_jsonb(c) AS j
    WHERE (collprovider = 'i' OR collprovider = 'c' AND collcollate NOT IN ('C', 'POSIX'))";

/// A query with the columns `indexrelid` and `collid`.
pub(super) const INDEX_COLLATIONS: &str = include_str!("index_collations.sql");

/// About 950 words: Latin letters, digits and punctuation, alone and embedded, samples of the major
/// scripts, and digraphs that some languages sort as one letter. Only long-established Unicode
/// characters are used: each library release reorders its newest ones, which must not cost a
/// failover. **Changing this list requires a new key for the collation record.**
const WORDS: &str = "WITH letters AS (
        SELECT c, chr(c) AS letter FROM (VALUES (32, 126, 1), (160, 383, 1), (913, 929, 2), (945, 969, 2), (1025, 1119, 2),
            (1488, 1514, 3), (1569, 1594, 3), (2309, 2361, 5), (3585, 3630, 4), (8208, 8230, 2), (8364, 8364, 1),
            (12353, 12435, 7), (12449, 12531, 7), (19968, 40869, 499), (44032, 55203, 997), (65281, 65374, 9)
        ) AS ranges (low, high, step), generate_series(low, high, step) AS c
        WHERE c < CASE WHEN getdatabaseencoding() = 'UTF8' THEN 65536
            WHEN pg_encoding_max_length(pg_char_to_encoding(getdatabaseencoding())) = 1 THEN 256 ELSE 128 END
    ), words (word) AS (
        SELECT letter FROM letters UNION ALL SELECT 'a' || letter || 'b' FROM letters WHERE c < 256
        UNION ALL SELECT letter || letter FROM letters WHERE c < 128
        UNION ALL SELECT '1' || letter || '1' FROM letters WHERE c < 128
        UNION ALL SELECT unnest('{11,1-1,2,10,ab,aB,Ab,AB,aa,ae,az,ch,ci,cs,cz,dz,dzs,gy,ij,lj,ll,lz,ng,nj,ny,oe,rr,ss,sz,th,ue,va,vb,wa,wb,zs}'::text[])
    )";

impl Session {
    /// Returns the collations in use by name, each with at least one reference. A default collation
    /// counts even if no index uses it.
    pub(super) async fn collations_in_use(
        &self,
        limit: Duration,
    ) -> Result<BTreeMap<String, Vec<CollationRef>>, SessionError> {
        let mut found = BTreeMap::<String, Vec<CollationRef>>::new();
        let databases = self
            .rows(&format!("{DATABASE_COLLATIONS} ORDER BY oid"), limit)
            .await?;
        for row in databases.iter() {
            let database = row.required("oid")?;
            let mut add = |name: &str, collation| {
                // The record is read in databases of any encoding.
                let name = name.replace(|c: char| !c.is_ascii_graphic() && c != ' ', "?");
                found.entry(name).or_default().push(CollationRef {
                    database,
                    collation,
                });
            };
            if let Some(name) = row.text("name") {
                add(name, DEFAULT);
            }
            let session = match self
                .connect_to_database(&row.required::<String>("datname")?, limit)
                .await
            {
                // It was dropped meanwhile, or this host lacks its locale.
                Err(error) if is_dropped(&error) || is_locale_missing(&error) => continue,
                session => session?,
            };
            let used = format!(
                "{NAMED_COLLATIONS} AND oid IN (SELECT collid FROM ({INDEX_COLLATIONS}) AS used) ORDER BY oid"
            );
            for row in session.rows(&used, limit).await?.iter() {
                add(&row.required::<String>("name")?, row.required("oid")?);
            }
        }
        Ok(found)
    }

    /// Hashes the word list as this host sorts it. Returns `None` if the database or collation was
    /// dropped.
    pub(super) async fn collation_fingerprint(
        &self,
        collation_ref: CollationRef,
        limit: Duration,
    ) -> Result<Option<String>, SessionError> {
        let Some(database) = self.database_name(collation_ref.database, limit).await? else {
            return Ok(None);
        };
        let order = match database == self.database {
            true => self.hash_sorted_words(collation_ref.collation, limit).await,
            false => {
                async {
                    self.connect_to_database(&database, limit)
                        .await?
                        .hash_sorted_words(collation_ref.collation, limit)
                        .await
                }
                .await
            }
        };
        match order {
            Err(error) if is_locale_missing(&error) => Ok(Some(MISSING.to_owned())),
            Err(error) if is_dropped(&error) => Ok(None),
            order => order,
        }
    }

    async fn hash_sorted_words(
        &self,
        collation: u32,
        limit: Duration,
    ) -> Result<Option<String>, SessionError> {
        let name = format!(
            "SELECT collnamespace::regnamespace || '.' || quote_ident(collname) FROM pg_collation WHERE oid = {collation}"
        );
        let Some(name) = self.value(&name, limit).await? else {
            return Ok(None);
        };
        let sorted =
            format!("string_agg(word, chr(10) ORDER BY word COLLATE {name}, word COLLATE \"C\")");
        let hash = format!(
            "{WORDS} SELECT left(encode(sha256(convert_to({sorted}, getdatabaseencoding())), 'hex'), 16) FROM words"
        );
        self.value(&hash, limit).await
    }
}

/// Whether the error means a missing locale, which has no SQLSTATE of its own.
fn is_locale_missing(error: &SessionError) -> bool {
    let is_about_locale = error.to_string().to_lowercase().contains("locale");
    (error.is_code(&SqlState::INTERNAL_ERROR) && is_about_locale)
        || error.is_code(&SqlState::INVALID_PARAMETER_VALUE)
        || error.is_code(&SqlState::FEATURE_NOT_SUPPORTED)
}

fn is_dropped(error: &SessionError) -> bool {
    error.is_code(&SqlState::UNDEFINED_DATABASE)
}
