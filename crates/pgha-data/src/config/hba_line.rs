//! Parses a line of `pg_hba.conf` into fields.

/// The kinds of lines for logins over TCP.
pub const HOST_KINDS: [&str; 5] = ["host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"];

/// The authentication methods.
const METHODS: [&str; 14] = [
    "trust",
    "reject",
    "scram-sha-256",
    "md5",
    "password",
    "gss",
    "sspi",
    "ident",
    "peer",
    "ldap",
    "radius",
    "cert",
    "pam",
    "oauth",
];

/// A field as PostgreSQL reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field<'a> {
    /// The original text, including quotes.
    pub raw: &'a str,
    /// Without quotes.
    pub text: String,
    /// A quoted word is a name, and never a keyword.
    pub is_quoted: bool,
}

impl Field<'_> {
    /// Whether it is this keyword.
    pub fn is(&self, keyword: &str) -> bool {
        !self.is_quoted && self.text == keyword
    }
}

/// A parsed rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HbaLine<'a> {
    /// `local`, or one of [`HOST_KINDS`].
    pub kind: &'a str,
    /// The databases.
    pub databases: Field<'a>,
    /// The users.
    pub users: Field<'a>,
    /// None for `local`.
    pub address: Option<Field<'a>>,
    /// The netmask, if it is a separate field.
    pub mask: Option<Field<'a>>,
    /// The authentication method.
    pub method: Field<'a>,
    /// The options of the method.
    pub options: Vec<Field<'a>>,
}

impl<'a> HbaLine<'a> {
    /// Parses a line. Returns `None` for a blank line or a comment; the error describes the
    /// problem.
    pub fn parse(line: &'a str) -> Result<Option<Self>, &'static str> {
        if line.contains(['\n', '\r', '\0']) {
            return Err("expected a single line");
        }
        // Since version 14 such a line would swallow the next one, which may be one of pgha's.
        if line.trim_end().ends_with('\\') {
            return Err("line continuation (a trailing backslash) is not allowed");
        }
        let fields = fields(line).ok_or("unterminated quoted string")?;
        let mut fields = fields.into_iter();
        let Some(kind) = fields.next() else {
            return Ok(None);
        };
        let kind = kind.raw;
        if kind != "local" && !HOST_KINDS.contains(&kind) {
            return Err(
                "the connection type must be local, host, hostssl, hostnossl, hostgssenc or hostnogssenc",
            );
        }
        let databases = fields.next().ok_or("the database is missing")?;
        let users = fields.next().ok_or("the user is missing")?;
        let (mut address, mut mask) = (None, None);
        if kind != "local" {
            address = Some(fields.next().ok_or("the address is missing")?);
            let has_mask = |next: &Field<'_>| next.text.parse::<std::net::IpAddr>().is_ok();
            let is_apart = fields.as_slice().first().is_some_and(has_mask);
            mask = is_apart.then(|| fields.next()).flatten();
        }
        let method = fields
            .next()
            .ok_or("the authentication method is missing")?;
        if !METHODS.contains(&method.text.as_str()) {
            return Err("unknown authentication method");
        }
        Ok(Some(Self {
            kind,
            databases,
            users,
            address,
            mask,
            method,
            options: fields.collect(),
        }))
    }

    /// Renders the rule with the given databases, address and method. Options are specific to a
    /// method, so they are dropped if it changes.
    pub fn render_with(&self, databases: &str, address: &str, method: &str) -> String {
        let kept = method == self.method.raw;
        let options = self.options.iter().filter(|_| kept);
        let options = options.map(|option| option.raw);
        let first = [self.kind, databases, self.users.raw, address, method];
        let fields = first.into_iter().filter(|field| !field.is_empty());
        fields.chain(options).collect::<Vec<_>>().join(" ")
    }

    /// The address and its mask, as written.
    pub fn address_and_mask(&self) -> String {
        let fields = self.address.iter().chain(&self.mask);
        let fields: Vec<_> = fields.map(|field| field.raw).collect();
        fields.join(" ")
    }
}

/// Splits a line as PostgreSQL does: white space ends a field, quotes keep it together, `#` begins
/// a comment. Commas join list elements, also with white space after them. `None` if a quote is
/// left open.
pub fn fields(line: &str) -> Option<Vec<Field<'_>>> {
    let mut fields = Vec::new();
    // The start and end offsets of the current field.
    let mut current: Option<(usize, usize, String, bool)> = None;
    let (mut in_quote, mut after_comma) = (false, false);
    let field = |(begin, end, text, is_quoted): (usize, usize, String, bool)| Field {
        raw: &line[begin..end],
        text,
        is_quoted,
    };
    for (at, c) in line.char_indices() {
        if !in_quote && c == '#' {
            break;
        }
        if !in_quote && c.is_whitespace() {
            if !after_comma {
                fields.extend(current.take().map(field));
            }
            continue;
        }
        after_comma = !in_quote && c == ',';
        let (_, end, text, is_quoted) =
            current.get_or_insert_with(|| (at, at, String::new(), false));
        *end = at + c.len_utf8();
        // A doubled quote inside quotes is a literal quote.
        if c != '"' || (!in_quote && line[..at].ends_with('"')) {
            text.push(c);
        }
        in_quote ^= c == '"';
        *is_quoted |= c == '"';
    }
    fields.extend(current.map(field));
    (!in_quote).then_some(fields)
}

/// The elements of a comma-separated list, as written.
pub fn elements(list: &str) -> Vec<&str> {
    let mut in_quote = false;
    let parts = list.split(|c| {
        in_quote ^= c == '"';
        c == ',' && !in_quote
    });
    parts
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_round_trips() {
        let read = |line| HbaLine::parse(line).expect(line).expect(line);
        let line =
            read("hostssl shop, \"Old, Shop\"  app 10.0.0.0 255.0.0.0 ldap ldapserver=x # why");
        assert_eq!(line.address_and_mask(), "10.0.0.0 255.0.0.0");
        assert_eq!(elements(line.databases.raw), ["shop", "\"Old, Shop\""]);
        assert_eq!(
            line.render_with("all", "all", "ldap"),
            "hostssl all app all ldap ldapserver=x"
        );
        assert_eq!(
            line.render_with("all", "all", "md5"),
            "hostssl all app all md5"
        );
        let local = read("local all \"all\" peer map=x");
        assert!(!local.users.is("all"), "a name");
        assert_eq!(
            local.render_with("all", "", "peer"),
            "local all \"all\" peer map=x"
        );
        assert_eq!(read(r#"local "a""b" "" peer"#).databases.text, r#"a"b"#);
        assert_eq!(read(r#"local "a""b" "" peer"#).users.text, "");
        assert_eq!(HbaLine::parse(" # nothing"), Ok(None));
    }
}
