//! A line of `pg_hba.conf`, field by field.

/// The kinds of lines for logins over TCP.
pub const HOST_KINDS: [&str; 5] = ["host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"];

/// How clients may prove who they are.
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
    /// As it stands in the line, quotes included.
    pub written: &'a str,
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

/// A line that gives a rule.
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
    /// Where it stands apart from the address.
    pub mask: Option<Field<'a>>,
    /// How the client proves who it is.
    pub method: Field<'a>,
    /// The options of the method.
    pub options: Vec<Field<'a>>,
}

impl<'a> HbaLine<'a> {
    /// Reads a line. None: it says nothing. The error is what is wrong.
    pub fn read(line: &'a str) -> Result<Option<Self>, &'static str> {
        if line.contains(['\n', '\r', '\0']) {
            return Err("one line is expected");
        }
        // Since version 14 such a line would swallow the next one, which may be one of pgha's.
        if line.trim_end().ends_with('\\') {
            return Err("it must not continue on the next line");
        }
        let fields = fields(line).ok_or("a quote is not closed")?;
        let mut fields = fields.into_iter();
        let Some(kind) = fields.next() else {
            return Ok(None);
        };
        let kind = kind.written;
        if kind != "local" && !HOST_KINDS.contains(&kind) {
            return Err(
                "it begins with none of local, host, hostssl, hostnossl, hostgssenc, hostnogssenc",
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
        let method = fields.next().ok_or("the method is missing")?;
        if !METHODS.contains(&method.text.as_str()) {
            return Err("PostgreSQL has no such method");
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

    /// The same rule with another address and another method. The options of a method mean nothing to others.
    pub fn with(&self, databases: &str, address: &str, method: &str) -> String {
        let kept = method == self.method.written;
        let options = self.options.iter().filter(|_| kept);
        let options = options.map(|option| option.written);
        let first = [self.kind, databases, self.users.written, address, method];
        let fields = first.into_iter().filter(|field| !field.is_empty());
        fields.chain(options).collect::<Vec<_>>().join(" ")
    }

    /// The address with its mask, as they stand in the line.
    pub fn place(&self) -> String {
        let fields = self.address.iter().chain(&self.mask);
        let fields: Vec<_> = fields.map(|field| field.written).collect();
        fields.join(" ")
    }
}

/// Splits a line as PostgreSQL does: white space ends a field, quotes keep it together, `#` begins a comment. Commas join list
/// elements, also with white space after them. `None` if a quote is left open.
pub fn fields(line: &str) -> Option<Vec<Field<'_>>> {
    let mut fields = Vec::new();
    // Where the present field begins, and the end of what belongs to it.
    let mut current: Option<(usize, usize, String, bool)> = None;
    let (mut in_quote, mut after_comma) = (false, false);
    let field = |(begin, end, text, is_quoted): (usize, usize, String, bool)| Field {
        written: &line[begin..end],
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
        // Two quotes within quotes are one that belongs to the name.
        if c != '"' || (!in_quote && line[..at].ends_with('"')) {
            text.push(c);
        }
        in_quote ^= c == '"';
        *is_quoted |= c == '"';
    }
    fields.extend(current.map(field));
    (!in_quote).then_some(fields)
}

/// The elements of a list, as they stand in it.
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
    fn a_line_is_read_and_written_again() {
        let read = |line| HbaLine::read(line).expect(line).expect(line);
        let line =
            read("hostssl shop, \"Old, Shop\"  app 10.0.0.0 255.0.0.0 ldap ldapserver=x # why");
        assert_eq!(line.place(), "10.0.0.0 255.0.0.0");
        assert_eq!(elements(line.databases.written), ["shop", "\"Old, Shop\""]);
        assert_eq!(
            line.with("all", "all", "ldap"),
            "hostssl all app all ldap ldapserver=x"
        );
        assert_eq!(line.with("all", "all", "md5"), "hostssl all app all md5");
        let local = read("local all \"all\" peer map=x");
        assert!(!local.users.is("all"), "a name");
        assert_eq!(
            local.with("all", "", "peer"),
            "local all \"all\" peer map=x"
        );
        assert_eq!(read(r#"local "a""b" "" peer"#).databases.text, r#"a"b"#);
        assert_eq!(read(r#"local "a""b" "" peer"#).users.text, "");
        assert_eq!(HbaLine::read(" # nothing"), Ok(None));
    }
}
