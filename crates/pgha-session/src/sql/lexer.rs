//! Splits SQL into tokens (PostgreSQL manual, "Lexical Structure").

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// A keyword or an unquoted identifier.
    Word(&'a [u8]),
    /// The content of a quoted identifier.
    Quoted(&'a [u8]),
    /// The content of a string constant, still escaped.
    String(&'a [u8]),
    /// The content of a dollar-quoted string.
    Dollar(&'a [u8]),
    /// `$1`
    Parameter(usize),
    Other(u8),
}

impl<'a> Token<'a> {
    pub(super) fn is_any(self, words: &[&str]) -> bool {
        let Self::Word(text) = self else { return false };
        words
            .iter()
            .any(|it| text.eq_ignore_ascii_case(it.as_bytes()))
    }

    pub(super) const fn identifier(self) -> Option<&'a [u8]> {
        match self {
            Self::Word(text) | Self::Quoted(text) => Some(text),
            _ => None,
        }
    }

    pub(super) const fn text(self) -> Option<&'a [u8]> {
        match self {
            Self::String(text) | Self::Dollar(text) => Some(text),
            _ => self.identifier(),
        }
    }

    /// Like [`Self::is_any`], but also accepts a string with one of the words.
    pub(super) fn has_value(self, words: &[&str]) -> bool {
        match self {
            Self::String(text) => Self::Word(text).is_any(words),
            _ => self.is_any(words),
        }
    }
}

/// The settings that affect how text is split.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Dialect {
    /// `standard_conforming_strings` is off.
    pub(crate) has_backslash_escapes: bool,
    /// The second byte of a character may look like a backslash, as in SJIS.
    pub(crate) is_encoding_unsafe: bool,
}

#[derive(Clone)]
pub(super) struct Lexer<'a> {
    rest: &'a [u8],
    dialect: Dialect,
    /// The next string has backslash escapes: it follows `E`, or continues such a string.
    pub(super) is_escaped: bool,
    /// The tokens may differ from those that PostgreSQL sees.
    pub(super) is_ambiguous: bool,
}

const fn is_letter(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || !byte.is_ascii()
}

impl<'a> Lexer<'a> {
    pub(super) const fn new(text: &'a [u8], dialect: Dialect) -> Self {
        Self {
            rest: text,
            dialect,
            is_escaped: false,
            is_ambiguous: false,
        }
    }

    pub(super) fn peek(&self) -> Option<Token<'a>> {
        self.clone().next()
    }

    /// Consumes the next token if it passes the test.
    pub(super) fn accept_if(&mut self, test: impl Fn(Token<'a>) -> bool) -> bool {
        self.peek().is_some_and(test) && self.next().is_some()
    }

    /// Consumes the next token if it is one of the words.
    pub(super) fn accept(&mut self, words: &[&str]) -> bool {
        self.accept_if(|token| token.is_any(words))
    }

    fn take(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(count.min(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn take_while(&mut self, test: impl Fn(u8) -> bool) -> &'a [u8] {
        self.take(self.rest.iter().take_while(|it| test(**it)).count())
    }

    fn skip_block_comment(&mut self) {
        let mut depth = 0_usize;
        loop {
            let (size, next) = match self.rest {
                [] => return,
                [b'/', b'*', ..] => (2, depth + 1),
                [b'*', b'/', ..] => (2, depth - 1),
                _ => (1, depth),
            };
            self.take(size);
            depth = next;
            if depth == 0 {
                return;
            }
        }
    }

    fn quoted(&mut self, has_escapes: bool) -> &'a [u8] {
        let (quote, mut at) = (self.take(1)[0], 0);
        while let Some(&byte) = self.rest.get(at) {
            let is_escape = has_escapes && byte == b'\\';
            if byte == quote && self.rest.get(at + 1) != Some(&quote) {
                break;
            }
            self.is_ambiguous |= is_escape
                && self.dialect.is_encoding_unsafe
                && self.rest[..at].last().is_some_and(|it| !it.is_ascii());
            at += if is_escape || byte == quote { 2 } else { 1 };
        }
        let content = self.take(at);
        self.take(1);
        content
    }

    fn dollar_quoted(&mut self) -> Option<&'a [u8]> {
        let is_tag = |it: &&u8| is_letter(**it) || it.is_ascii_digit();
        let length = self.rest[1..].iter().take_while(is_tag).count() + 2;
        if self.rest.get(length - 1) != Some(&b'$') {
            return None;
        }
        let tag = self.take(length);
        let end = self
            .rest
            .windows(length)
            .position(|it| it[0] == b'$' && it == tag);
        let content = self.take(end.unwrap_or(usize::MAX));
        self.take(length);
        Some(content)
    }
}

impl<'a> Iterator for Lexer<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        let token = loop {
            match *self.rest {
                [] => return None,
                [b' ' | b'\t'..=b'\r', ..] => self.rest = &self.rest[1..],
                [b'-', b'-', ..] => {
                    self.take_while(|it| it != b'\n' && it != b'\r');
                }
                [b'/', b'*', ..] => self.skip_block_comment(),
                [b'e' | b'E', b'\'', ..] => {
                    self.take(1);
                    self.is_escaped = true;
                }
                [b'\'', ..] => {
                    let has_escapes = self.is_escaped || self.dialect.has_backslash_escapes;
                    return Some(Token::String(self.quoted(has_escapes)));
                }
                [b'"', ..] => break Token::Quoted(self.quoted(false)),
                [b'$', b'0'..=b'9', ..] => {
                    self.take(1);
                    let digits = str::from_utf8(self.take_while(|it| it.is_ascii_digit()));
                    break Token::Parameter(digits.unwrap_or_default().parse().unwrap_or(0));
                }
                [first, ..] if is_letter(first) => {
                    let continues = |it: u8| is_letter(it) || it.is_ascii_digit() || it == b'$';
                    break Token::Word(self.take_while(continues));
                }
                [first, ..] => {
                    if first == b'$'
                        && let Some(content) = self.dollar_quoted()
                    {
                        break Token::Dollar(content);
                    }
                    self.take(1);
                    break Token::Other(first);
                }
            }
        };
        self.is_escaped = false;
        Some(token)
    }
}
