//! Parses the member addresses of `--servers`.

use pgha_config::HostPort;

/// A member's default read-write port.
const DEFAULT_READ_WRITE_PORT: u16 = 5432;
/// More than any cluster has members.
const ENDPOINTS_MAX: usize = 64;

/// A member, or a name that stands for several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// Its read-write port.
    pub(super) read_write: HostPort,
    pub(super) read_only: u16,
    pub(super) health: u16,
}

/// Reads the endpoints and their other ports, which are given once for all or once for each.
pub(super) fn parse(
    texts: &[String],
    read_only: &str,
    health: &str,
) -> Result<Vec<Endpoint>, String> {
    let separators = |c: char| c == ',' || c.is_whitespace();
    let items = texts.iter().flat_map(|text| text.split(separators));
    let items: Vec<&str> = items.filter(|item| !item.is_empty()).collect();
    if items.is_empty() {
        return Err(
            "--servers is empty: expected a list of members, for example db1,db2,db3".to_owned(),
        );
    }
    if items.len() > ENDPOINTS_MAX {
        let count = items.len();
        return Err(format!(
            "--servers lists {count} members, but the maximum is {ENDPOINTS_MAX}: specify a subset"
        ));
    }
    let read_only = parse_ports("--read-only-port", read_only, items.len())?;
    let health = parse_ports("--health-port", health, items.len())?;
    let mut endpoints: Vec<Endpoint> = Vec::new();
    for ((item, read_only), health) in items.into_iter().zip(read_only).zip(health) {
        let endpoint = Endpoint {
            read_write: parse_member(item)?,
            read_only,
            health,
        };
        if !endpoints.contains(&endpoint) {
            endpoints.push(endpoint);
        }
    }
    Ok(endpoints)
}

fn parse_member(item: &str) -> Result<HostPort, String> {
    let address = |text: String| text.parse::<HostPort>().ok();
    // An IPv6 address without a port may lack its brackets.
    let bare = || address(format!("[{item}]:{DEFAULT_READ_WRITE_PORT}"));
    let without_port = || address(format!("{item}:{DEFAULT_READ_WRITE_PORT}")).or_else(bare);
    let found = address(item.to_owned()).or_else(without_port);
    let found = found.ok_or_else(|| {
        format!(
            "--servers: invalid member {item:?}: expected a host name or IP address with an \
             optional port (default {DEFAULT_READ_WRITE_PORT}), for example db1, db1:5432, \
             10.0.0.1 or [2001:db8::1]:5432"
        )
    })?;
    let others = [(7400, "traffic between members"), (8008, "health checks")];
    match others
        .iter()
        .find(|(port, _)| found == found.with_port(*port))
    {
        None => Ok(found),
        Some((_, other)) => Err(format!(
            "--servers: {item:?} uses the port for {other}: omit the port, or specify the read-write port"
        )),
    }
}

fn parse_ports(flag: &str, text: &str, count: usize) -> Result<Vec<u16>, String> {
    let items = text.split(',').map(str::trim);
    let items = items.filter(|item| !item.is_empty());
    let ports = items.map(|item| item.parse().ok().filter(|port| *port != 0));
    let ports: Option<Vec<u16>> = ports.collect();
    match ports.as_deref() {
        Some([port]) => Ok(vec![*port; count]),
        Some(ports) if ports.len() == count => Ok(ports.to_vec()),
        _ => Err(format!(
            "invalid {flag} {text:?}: expected one port from 1 to 65535, or one for each of the {count} servers"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<String>, String> {
        let endpoints = parse(&[text.to_owned()], "7432", "8008")?;
        let endpoints = endpoints.iter();
        Ok(endpoints.map(|one| one.read_write.to_string()).collect())
    }

    #[test]
    fn common_address_formats_are_accepted() {
        for (text, expected) in [
            ("db1,db2,db3", &["db1:5432", "db2:5432", "db3:5432"][..]),
            (" db1 , db2,\n", &["db1:5432", "db2:5432"]),
            (",,DB1:5432,db1,", &["db1:5432"]),
            (
                "10.0.0.1,10.0.0.2:6501",
                &["10.0.0.1:5432", "10.0.0.2:6501"],
            ),
            ("[2001:db8::1]:6501", &["[2001:db8::1]:6501"]),
            ("[2001:DB8::1],2001:db8::1", &["[2001:db8::1]:5432"]),
            ("::1", &["[::1]:5432"]),
        ] {
            assert_eq!(read(text).expect(text), expected, "{text}");
        }
    }

    #[test]
    fn an_error_is_one_line_with_a_hint() {
        let many = vec!["db1"; ENDPOINTS_MAX + 1].join(",");
        for (text, words) in [
            ("", "db1,db2,db3"),
            (" , ", "db1,db2,db3"),
            ("db1:0", "db1:5432"),
            ("db1:", "db1:5432"),
            ("db1;db2", "db1:5432"),
            ("postgres://db1", "db1:5432"),
            ("0.0.0.0", "db1:5432"),
            ("256.0.0.1", "db1:5432"),
            ("db1:7400", "omit the port"),
            ("db1:8008", "omit the port"),
            (many.as_str(), "the maximum is 64"),
        ] {
            let refusal = read(text).expect_err(text);
            assert!(refusal.contains(words), "{text}: {refusal}");
            assert_eq!(refusal.lines().count(), 1, "{refusal}");
        }
    }

    #[test]
    fn other_ports_are_given_for_all_or_for_each() {
        let members = ["db1,db2".to_owned()];
        let endpoints = parse(&members, "1", "2,3,").expect("both forms");
        let endpoints = endpoints.iter();
        let ports = endpoints.map(|endpoint| (endpoint.read_only, endpoint.health));
        assert_eq!(ports.collect::<Vec<_>>(), [(1, 2), (1, 3)]);
        for wrong in ["", "1,2,3", "0", "http"] {
            let refusal = parse(&members, wrong, "1").expect_err(wrong);
            assert!(refusal.contains("each of the 2 servers"), "{refusal}");
        }
    }
}
