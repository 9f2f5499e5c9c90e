//! Quoting, so that no part of a value is read as syntax.

use std::io;

/// The text cannot be written into a PostgreSQL file or statement.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} {reason}, which is not allowed here")]
pub struct QuoteError {
    /// The text.
    pub text: String,
    /// What is wrong with the text.
    pub reason: &'static str,
}

impl From<QuoteError> for io::Error {
    fn from(error: QuoteError) -> Self {
        Self::new(io::ErrorKind::InvalidInput, error)
    }
}

/// Refuses line breaks, which would begin another setting or line, and NUL, which would end the
/// text in C.
pub(crate) fn reject_control_chars(text: &str) -> Result<&str, QuoteError> {
    if text.chars().any(|c| c.is_control() && c != '\t') {
        return Err(QuoteError {
            text: text.to_owned(),
            reason: "contains a line break or another control character",
        });
    }
    Ok(text)
}

/// Quotes a value for `postgresql.conf` (manual, 20.1.2 "Parameter Interaction via the
/// Configuration File"). Quotes are doubled, and so are backslashes, because PostgreSQL reads them
/// as escapes.
pub fn quote_setting(value: &str) -> Result<String, QuoteError> {
    let value = reject_control_chars(value)?
        .replace('\\', "\\\\")
        .replace('\'', "''");
    Ok(format!("'{value}'"))
}

/// A string literal for a statement. pgha's sessions pin `standard_conforming_strings` to `on`,
/// so a backslash has no special meaning (manual, 4.1.2.1 "String Constants").
pub fn quote_literal(value: &str) -> Result<String, QuoteError> {
    Ok(format!(
        "'{}'",
        reject_control_chars(value)?.replace('\'', "''")
    ))
}

/// An identifier for a statement (manual, 4.1.1 "Identifiers and Key Words").
pub fn quote_identifier(name: &str) -> Result<String, QuoteError> {
    Ok(format!(
        "\"{}\"",
        reject_control_chars(name)?.replace('"', "\"\"")
    ))
}

/// Quotes a name for `pg_hba.conf` or `pg_ident.conf`, which removes any special meaning
/// (manual, 21.1 "The pg_hba.conf File"). A leading slash is the exception: PostgreSQL reads a
/// regular expression after it, quoted or not, and such a name would admit others.
pub(crate) fn quote_hba(name: &str) -> Result<String, QuoteError> {
    if name.starts_with('/') {
        return Err(QuoteError {
            text: name.to_owned(),
            reason: "begins with a slash",
        });
    }
    quote_identifier(name)
}

/// The lines of a configuration file that set these parameters.
pub fn conf_text<'a>(
    parameters: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<String, QuoteError> {
    let line = |(name, value)| Ok(format!("{name} = {}\n", quote_setting(value)?));
    parameters.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    type Quote = fn(&str) -> Result<String, QuoteError>;

    const ALL: [Quote; 4] = [quote_setting, quote_literal, quote_identifier, quote_hba];

    /// Generates text full of characters that are special to one of the parsers.
    fn nasty() -> impl Strategy<Value = String> {
        let part = prop_oneof![
            4 => "['\"\\\\$;#,:/*+@=%&!{}() \t-]",
            1 => "''|\"\"|\\\\[bfnrtxu0'\"\\\\]|\\\\[0-7]{3}|--|/\\*|\\*/|\\$\\$|E'|U&'|all|include",
            2 => "[^\\p{Cc}]",
        ];
        prop::collection::vec(part, 0..12).prop_map(|parts| parts.concat())
    }

    /// Unquotes text in which `quote` is escaped by doubling (manual, 4.1.2.1 "String Constants"
    /// and 4.1.1 "Identifiers and Key Words"). Returns `None` unless the closing quote is the last
    /// character.
    fn unquote(text: &str, quote: char) -> Option<String> {
        let mut chars = text.strip_prefix(quote)?.chars();
        let mut value = String::new();
        loop {
            match chars.next()? {
                c if c != quote => value.push(c),
                _ => match chars.next() {
                    None => return Some(value),
                    Some(second) if second == quote => value.push(quote),
                    Some(_) => return None,
                },
            }
        }
    }

    /// Unquotes a `postgresql.conf` value, including C-style escapes (`GUC_scanstr`).
    fn unquote_setting(text: &str) -> Option<String> {
        let inner = text.strip_prefix('\'')?.strip_suffix('\'')?;
        let mut chars = inner.chars().peekable();
        let mut value = String::new();
        while let Some(c) = chars.next() {
            value.push(match c {
                '\'' => chars.next().filter(|second| *second == '\'')?,
                '\\' => match chars.next()? {
                    'b' => '\x08',
                    'f' => '\x0c',
                    'n' => '\n',
                    'r' => '\r',
                    't' => '\t',
                    first @ '0'..='7' => {
                        let mut code = first.to_digit(8)?;
                        for _ in 1..3 {
                            if let Some(digit) = chars.peek().and_then(|c| c.to_digit(8)) {
                                code = code * 8 + digit;
                                chars.next();
                            }
                        }
                        char::from_u32(code)?
                    }
                    other => other,
                },
                other => other,
            });
        }
        Some(value)
    }

    /// One word of a line of `pg_hba.conf` or `pg_ident.conf`.
    #[derive(Clone, Debug, Default, PartialEq)]
    struct Word {
        text: String,
        quoted: bool,
    }

    fn word(text: &str) -> Word {
        Word {
            text: text.to_owned(),
            quoted: false,
        }
    }

    /// Splits a line into fields, each a list (manual, 21.1 "The pg_hba.conf File"). Unless quoted,
    /// blanks end a field, commas a word, and `#` the line. A doubled quote inside quotes is a
    /// literal quote.
    fn fields(line: &str) -> Option<Vec<Vec<Word>>> {
        let mut fields = Vec::new();
        let mut chars = line.chars().peekable();
        let mut field: Vec<Word> = Vec::new();
        let mut in_word = false;
        while let Some(c) = chars.next() {
            match c {
                '#' => break,
                ' ' | '\t' => {
                    fields
                        .extend(Some(std::mem::take(&mut field)).filter(|words| !words.is_empty()));
                    in_word = false;
                }
                ',' => in_word = false,
                c => {
                    if !std::mem::replace(&mut in_word, true) {
                        field.push(Word::default());
                    }
                    let word = field.last_mut()?;
                    if c != '"' {
                        word.text.push(c);
                        continue;
                    }
                    word.quoted = true;
                    loop {
                        match chars.next()? {
                            '"' if chars.next_if_eq(&'"').is_none() => break,
                            c => word.text.push(c),
                        }
                    }
                }
            }
        }
        fields.extend(Some(field).filter(|words| !words.is_empty()));
        Some(fields)
    }

    fn fits_one_line(text: &str) -> bool {
        !text.chars().any(|c| c.is_control() && c != '\t')
    }

    proptest! {
        #[test]
        fn quoting_round_trips(text in nasty()) {
            let literal = quote_literal(&text).unwrap();
            prop_assert_eq!(unquote(&literal, '\''), Some(text.clone()));
            let identifier = quote_identifier(&text).unwrap();
            prop_assert_eq!(unquote(&identifier, '"'), Some(text.clone()));
            let setting = quote_setting(&text).unwrap();
            prop_assert_eq!(unquote_setting(&setting), Some(text));
        }

        /// Any name becomes exactly one field, is never a keyword, and leaves the other fields
        /// intact.
        #[test]
        fn a_name_is_one_quoted_word_of_its_line(text in nasty()) {
            let Ok(quoted) = quote_hba(&text) else {
                prop_assert!(text.starts_with('/'), "{text:?} is refused");
                return Ok(());
            };
            // A regular expression, quoted or not.
            prop_assert!(!text.starts_with('/'));
            let name = Word { text, quoted: true };
            let line = format!("host all,replication {quoted} all reject");
            let expected = vec![
                vec![word("host")],
                vec![word("all"), word("replication")],
                vec![name],
                vec![word("all")],
                vec![word("reject")],
            ];
            prop_assert_eq!(fields(&line), Some(expected), "{}", line);
        }

        /// No format can represent NUL, and in each a line break would start a new line.
        #[test]
        fn rejects_line_breaks_and_nul(
            mut text in nasty(),
            end in prop_oneof![Just('\0'), Just('\n'), Just('\r')],
            at: Index,
        ) {
            let ends: Vec<_> = text.char_indices().map(|(at, _)| at).chain([text.len()]).collect();
            text.insert(*at.get(&ends), end);
            for quote in ALL {
                prop_assert!(quote(&text).is_err());
            }
        }

        #[test]
        fn nothing_is_refused_but_control_characters(text: String) {
            for quote in [quote_setting, quote_literal, quote_identifier] {
                prop_assert_eq!(quote(&text).is_ok(), fits_one_line(&text));
            }
            prop_assert_eq!(quote_hba(&text).is_ok(), fits_one_line(&text) && !text.starts_with('/'));
        }
    }
}
