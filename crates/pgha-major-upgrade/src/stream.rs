//! The messages of logical replication that the tunnel reads or changes (manual, "Streaming
//! Replication Protocol" and "Logical Replication Message Formats").

use std::collections::BTreeSet;

use pgha_core::Lsn;

use crate::sql::GeneratedColumns;

/// The headers of `CopyData` and `XLogData`, which precede a change.
const HEADER_BYTES: usize = 5 + 25;

fn lsn_at(bytes: &[u8], at: usize) -> Option<Lsn> {
    Some(Lsn(u64::from_be_bytes(*bytes.get(at..)?.first_chunk()?)))
}

/// The first message in `bytes`, if it is complete.
pub(crate) fn first_message(bytes: &[u8]) -> Option<&[u8]> {
    let length = u32::from_be_bytes(*bytes.get(1..)?.first_chunk()?);
    bytes.get(..=usize::try_from(length).ok()?)
}

/// The slot, if the client starts logical replication.
pub(crate) fn started_slot(message: &[u8]) -> Option<String> {
    let query = message.get(5..).filter(|_| message[0] == b'Q')?;
    let query = str::from_utf8(query)
        .ok()?
        .strip_prefix("START_REPLICATION SLOT \"")?;
    Some(query.split_once("\" LOGICAL ")?.0.to_owned())
}

/// The flush position of a standby status update, which lists the positions written, flushed and
/// applied.
pub(crate) fn flushed_position(message: &[u8]) -> Option<Lsn> {
    matches!(message, [b'd', _, _, _, _, b'r', ..]).then(|| lsn_at(message, 14))?
}

fn change(message: &[u8]) -> Option<&[u8]> {
    matches!(message, [b'd', _, _, _, _, b'w', ..]).then(|| message.get(HEADER_BYTES..))?
}

/// The position of the commit, if the message begins a transaction.
pub(crate) fn commit_position(message: &[u8]) -> Option<Lsn> {
    lsn_at(change(message)?.strip_prefix(b"B")?, 0)
}

/// A keepalive that informs a subscriber that it has received every commit before `position`, and
/// requests a reply.
pub(crate) fn keepalive(position: Lsn) -> Vec<u8> {
    [
        &b"d\0\0\0\x16k"[..],
        &position.0.to_be_bytes(),
        &[0; 8],
        &[1],
    ]
    .concat()
}

/// Removes generated columns from the changes of one connection.
pub(crate) struct ColumnFilter {
    generated: GeneratedColumns,
    /// The tables whose last `Relation` message had those columns.
    filtered: BTreeSet<u32>,
}

impl ColumnFilter {
    pub(crate) const fn new(generated: GeneratedColumns) -> Self {
        Self {
            generated,
            filtered: BTreeSet::new(),
        }
    }

    /// Returns the filtered message, or `None` if it needs no change.
    pub(crate) fn rewrite(&mut self, message: &[u8]) -> Option<Vec<u8>> {
        let (kind @ (b'R' | b'I' | b'U' | b'D'), body) = change(message)?.split_first()? else {
            return None;
        };
        let (table, mut rest) = body.split_first_chunk()?;
        let table = u32::from_be_bytes(*table);
        let generated = self.generated.get(&table)?;
        let mut out = message[..message.len() - rest.len()].to_vec();
        if *kind == b'R' {
            self.filtered.remove(&table);
            // Schema, name and replica identity. A column has flags, a name, a type and a modifier.
            out.extend(rest.split_off(..=string_end(rest, string_end(rest, 0)?)?)?);
            copy_columns(&mut rest, &mut out, generated, |column| {
                Some(string_end(column, 1)? + 8)
            })?;
            self.filtered.insert(table);
        }
        self.filtered.get(&table)?;
        // The old and the new row, each after a byte for its kind.
        while let Some(row_kind) = rest.split_off_first() {
            out.push(*row_kind);
            copy_columns(&mut rest, &mut out, generated, value_bytes)?;
        }
        let length = u32::try_from(out.len() - 1).ok()?;
        out[1..5].copy_from_slice(&length.to_be_bytes());
        Some(out)
    }
}

/// The offset just past the string that begins at `at`.
fn string_end(bytes: &[u8], at: usize) -> Option<usize> {
    Some(at + bytes.get(at..)?.iter().position(|byte| *byte == 0)? + 1)
}

fn value_bytes(value: &[u8]) -> Option<usize> {
    match value.split_first()? {
        // NULL, or an unchanged TOAST value.
        (b'n' | b'u', _) => Some(1),
        (_, length) => Some(5 + usize::try_from(u32::from_be_bytes(*length.first_chunk()?)).ok()?),
    }
}

/// Copies a count and its columns, without the generated ones. None if the count shows that those
/// were not sent.
fn copy_columns(
    from: &mut &[u8],
    to: &mut Vec<u8>,
    generated: &[bool],
    bytes: fn(&[u8]) -> Option<usize>,
) -> Option<()> {
    *from = from.strip_prefix(&u16::try_from(generated.len()).ok()?.to_be_bytes())?;
    let kept = generated.iter().filter(|it| !**it).count();
    to.extend(u16::try_from(kept).ok()?.to_be_bytes());
    for is_generated in generated {
        let column = from.split_off(..bytes(from)?)?;
        if !is_generated {
            to.extend_from_slice(column);
        }
    }
    Some(())
}

/// A `CopyData` message with this change.
#[cfg(test)]
pub(crate) fn message_of(change: &[u8]) -> Vec<u8> {
    let length = (HEADER_BYTES - 1 + change.len()) as u32;
    [&b"d"[..], &length.to_be_bytes(), b"w", &[0; 24], change].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_columns_are_removed_only_while_they_are_published() {
        let mut filter = ColumnFilter::new([(7, vec![true, false])].into());
        let relation = message_of(b"R\0\0\0\x07s\0t\0f\0\x02\x01g\0typemodi\0i\0typemodi");
        let reduced = message_of(b"R\0\0\0\x07s\0t\0f\0\x01\0i\0typemodi");
        let update = message_of(b"U\0\0\0\x07O\0\x02t\0\0\0\x02abnN\0\x02ut\0\0\0\x01c");
        assert_eq!(filter.rewrite(&relation).as_ref(), Some(&reduced));
        assert_eq!(
            filter.rewrite(&update),
            Some(message_of(b"U\0\0\0\x07O\0\x01nN\0\x01t\0\0\0\x01c"))
        );
        assert_eq!(filter.rewrite(&update[..update.len() - 1]), None);
        assert_eq!(filter.rewrite(&message_of(b"I\0\0\0\x08N\0\x02nn")), None);
        assert_eq!(
            (filter.rewrite(&reduced), filter.rewrite(&update)),
            (None, None)
        );
    }

    #[test]
    fn only_logical_replication_is_tracked() {
        let slot = |rest: &str| {
            started_slot(format!("Q....START_REPLICATION SLOT \"s\" {rest}").as_bytes())
        };
        assert_eq!(
            (slot("LOGICAL 0/1"), slot("0/1 TIMELINE 1")),
            (Some("s".to_owned()), None)
        );
        let update = [
            &b"d....r"[..],
            &[3_u64, 2, 1].map(u64::to_be_bytes).concat(),
        ]
        .concat();
        assert_eq!(flushed_position(&update), Some(Lsn(2)));
    }
}
