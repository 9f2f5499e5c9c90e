use std::collections::BTreeSet;

use pgha_core::{Addresses, ClusterState, Member, MemberKind, RaftId};
use tonic::Code;

use super::permissions::CALLS;
use super::*;

const PROTOS: [&str; 8] = [
    include_str!("../../../../proto/pgha/v1/admin.proto"),
    include_str!("../../../../proto/pgha/v1/backup.proto"),
    include_str!("../../../../proto/pgha/v1/member.proto"),
    include_str!("../../../../proto/pgha/v1/operate.proto"),
    include_str!("../../../../proto/pgha/v1/raft.proto"),
    include_str!("../../../../proto/pgha/v1/upgrade.proto"),
    include_str!("../../../../proto/pgha/v1/readiness.proto"),
    include_str!("../../../../proto/pgha/v1/objects.proto"),
];

/// Every call of every service in the `.proto` files.
fn all_calls() -> BTreeSet<String> {
    let mut calls = BTreeSet::new();
    for proto in PROTOS {
        let mut service = "";
        for line in proto.lines().map(str::trim) {
            if let Some(rest) = line.strip_prefix("service ") {
                service = rest.trim_end_matches(" {");
            }
            if let Some(rest) = line.strip_prefix("rpc ") {
                let (method, _) = rest.split_once('(').expect("a method");
                calls.insert(format!("{service}/{method}"));
            }
        }
    }
    calls
}

fn sender(caller: Caller) -> Sender {
    Sender {
        caller,
        address: "10.0.0.9".to_owned(),
        is_unrestricted: false,
        names: ProvenNames::default(),
    }
}

fn person(role: Role) -> Sender {
    sender(Caller::Person {
        name: "ann".to_owned(),
        role,
    })
}

/// The access rules of a member of a cluster that requires its secret.
fn closed() -> Access {
    let secrets = pgha_tls::ClusterSecret::generate().text().parse().unwrap();
    Access {
        keyring: Some(Arc::new(Keyring::of(Some(&secrets), "n1", None).unwrap())),
        ..Access::default()
    }
}

fn code(access: &Access, call: &str, from: &Sender) -> Code {
    let authorized = access.authorize(&format!("/pgha.v1.{call}"), from);
    authorized.map_or_else(|refusal| refusal.code(), |()| Code::Ok)
}

#[test]
fn each_call_is_in_the_table_once() {
    let listed: Vec<String> = CALLS.iter().map(|(call, _)| (*call).to_owned()).collect();
    assert_eq!(listed.len(), all_calls().len());
    assert_eq!(listed.into_iter().collect::<BTreeSet<_>>(), all_calls());
}

#[test]
fn callers_are_authorized_by_role() {
    let access = closed();
    let code = |call: &str, from: &Sender| code(&access, call, from);
    let stranger = sender(Caller::Unauthenticated("none was given"));
    for call in all_calls() {
        let is_release = call == "Member/Release";
        let expected = if is_release {
            Code::Ok
        } else {
            Code::Unauthenticated
        };
        assert_eq!(code(&call, &stranger), expected, "{call}");
        let member = sender(Caller::Member("n2".to_owned()));
        assert_eq!(code(&call, &member), Code::Ok, "{call}");
        let of_members = [
            "Member/",
            "Raft/",
            "Lease/",
            "Backup/Remote",
            "Operate/Track",
            "Upgrade/Reach",
            "Readiness/NoteRehearsal",
            "Readiness/Survey",
            "Readiness/HotPages",
        ];
        if !is_release && of_members.iter().any(|service| call.starts_with(service)) {
            assert_eq!(
                code(&call, &person(Role::Admin)),
                Code::PermissionDenied,
                "{call}"
            );
        } else {
            assert_eq!(code(&call, &person(Role::Admin)), Code::Ok, "{call}");
        }
    }
    for (call, viewer, operator) in [
        ("Admin/Status", Code::Ok, Code::Ok),
        ("Operate/Maintain", Code::PermissionDenied, Code::Ok),
        (
            "Admin/SetSettings",
            Code::PermissionDenied,
            Code::PermissionDenied,
        ),
    ] {
        assert_eq!(code(call, &person(Role::Viewer)), viewer, "{call}");
        assert_eq!(code(call, &person(Role::Operator)), operator, "{call}");
    }
    assert_eq!(code("Admin/New", &person(Role::Admin)), Code::Unimplemented);
}

#[test]
fn operation_is_attributed_to_the_authenticated_identity() {
    let ann = person(Role::Admin);
    assert_eq!(ann.audit_name("root@db1"), "ann (admin) at 10.0.0.9");
    let forwarded = sender(Caller::Member("n2".to_owned()));
    assert_eq!(forwarded.audit_name("ann (admin)"), "ann (admin)");
    assert!(ann.require_member().is_err() && forwarded.require_member().is_ok());
}

/// A CA also signs certificates for non-members, such as a person without a URI or a web server.
#[test]
fn certificate_that_names_no_member_cannot_request_operations() {
    let access = closed();
    let mut state = ClusterState::default();
    let member = Member::new(
        MemberKind::Data,
        RaftId(1),
        "s".into(),
        Addresses::default(),
    );
    state.members.insert("n1".into(), member);
    access.update_members(&state);
    let code_of = |call: &str, name: &str| {
        let sender = Sender {
            names: vec![name.to_owned()].into(),
            ..sender(Caller::Member(name.to_owned()))
        };
        code(&access, call, &sender)
    };
    assert_eq!(code_of("Admin/SetSettings", "n1"), Code::Ok);
    assert_eq!(code_of("Admin/Status", "ann"), Code::Unauthenticated);
    // The caller may be about to join.
    assert_eq!(code_of("Member/Hello", "ann"), Code::Ok);
}
