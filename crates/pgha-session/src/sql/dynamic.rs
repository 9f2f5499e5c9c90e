//! Reconstructs the SQL that PL/pgSQL's `EXECUTE` runs, with gaps for what is computed at run time.

use super::lexer::{Lexer, Token};

/// Stands for a quoted identifier. Gaps are letters to the lexer, and never occur in UTF-8.
pub(super) const IDENTIFIER_GAP: u8 = 0xfe;
/// Stands for any text.
pub(super) const TEXT_GAP: u8 = 0xff;
/// Stands for a quoted literal.
const VALUE: &[u8] = b" $0 ";
/// A longer expression is one gap.
const TOKENS_MAX: usize = 4096;

/// Returns the text of the expression that follows.
pub(super) fn template(rest: &mut Lexer<'_>) -> Vec<u8> {
    let mut text = Vec::new();
    concatenate(rest, &mut text, &mut { TOKENS_MAX }, true);
    text
}

/// Appends the operands of `a || b`, and stops before the token that ends the expression.
fn concatenate(rest: &mut Lexer<'_>, text: &mut Vec<u8>, budget: &mut usize, may_format: bool) {
    let mut depth = 0;
    while let Some(token) = rest.peek() {
        let ends = matches!(token, Token::Other(b';' | b',' | b')'))
            || token.is_any(&["into", "using", "loop", "execute"]);
        if ends && depth == 0 {
            return;
        }
        let Some(left) = budget.checked_sub(1) else {
            return text.push(TEXT_GAP);
        };
        *budget = left;
        rest.next();
        match token {
            Token::Other(b')') => depth -= 1,
            Token::Other(b'(') if depth > 0 => depth += 1,
            _ if depth > 0 => {}
            Token::Other(b'|' | b'.') => {}
            Token::Dollar(piece) => text.extend(piece),
            Token::String(piece) => text.extend(unescape(piece, rest.is_escaped)),
            _ if token.is_any(&["pg_catalog"]) => {}
            Token::Word(_) if rest.accept_if(|it| it == Token::Other(b'(')) => {
                depth = 1;
                if token.is_any(&["format"]) && may_format {
                    let mut pattern = Vec::new();
                    concatenate(rest, &mut pattern, budget, false);
                    format(&pattern, text);
                } else if token.is_any(&["quote_literal", "quote_nullable"]) {
                    text.extend(VALUE);
                } else if token.is_any(&["quote_ident"]) {
                    text.push(IDENTIFIER_GAP);
                } else {
                    text.push(TEXT_GAP);
                }
            }
            _ => {
                depth = usize::from(token == Token::Other(b'('));
                text.push(TEXT_GAP);
            }
        }
    }
}

fn format(pattern: &[u8], text: &mut Vec<u8>) {
    let mut bytes = pattern.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            text.push(byte);
            continue;
        }
        match bytes.find(|it| !it.is_ascii_digit() && !b"$*-".contains(it)) {
            Some(b'%') => text.push(b'%'),
            Some(b'I') => text.push(IDENTIFIER_GAP),
            Some(b'L') => text.extend(VALUE),
            _ => text.push(TEXT_GAP),
        }
    }
}

/// The value of a string constant.
pub(super) fn unescape(content: &[u8], has_backslash_escapes: bool) -> Vec<u8> {
    let mut bytes = content.iter().copied();
    let next = || {
        Some(match bytes.next()? {
            b'\'' => bytes.next()?,
            b'\\' if has_backslash_escapes => match bytes.next()? {
                b'n' | b'r' => b'\n',
                b't' => b' ',
                escaped @ (b'\\' | b'\'' | b'"') => escaped,
                _ => TEXT_GAP,
            },
            byte => byte,
        })
    };
    std::iter::from_fn(next).collect()
}
