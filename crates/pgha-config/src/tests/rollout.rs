//! Files that earlier releases ran with.

use std::fs;

use super::{assert_contains, load, member, refusal, warnings};
use crate::{CLUSTER_FILE, NAME_FILE};

#[test]
fn ident_is_refused_for_new_members_only() {
    let file = "postgres.hba: [host all all 10.1.0.0/16 ident]";
    assert_contains(&refusal(load(&member(true).1, &[], file)), "ident");
    assert_contains(
        &warnings(&load(&member(false).1, &[], file).unwrap()),
        "ident",
    );
}

#[test]
fn a_repository_replaces_the_archive_command_of_patroni() {
    let (_dir, flags) = member(false);
    let file = "postgresql: {parameters: {archive_mode: on, archive_command: x}}";
    let config = load(&format!("{flags} --backup-repository /repo"), &[], file).unwrap();
    assert_eq!(config.postgres.parameters.get().iter().count(), 0);
    assert_contains(&warnings(&config), "archive_command | backup.repository");
}

#[test]
fn names_that_were_stored_as_numbers_stay() {
    let (dir, flags) = member(false);
    fs::write(dir.path().join(CLUSTER_FILE), "202401").unwrap();
    fs::write(dir.path().join(NAME_FILE), "31").unwrap();
    let config = load(&flags, &[], "cluster: 2024_01\nname: 0x1F").unwrap();
    assert_eq!((&*config.cluster, config.name.as_str()), ("202401", "31"));
    assert_contains(&warnings(&config), "change it to 202401 | change it to 31");
    assert_eq!(
        load(&flags, &[], "cluster: 2024_02").unwrap().cluster,
        "2024_02"
    );
}

#[test]
fn a_key_that_used_to_be_ignored_does_not_hide_the_data() {
    let (dir, flags) = member(false);
    fs::create_dir(dir.path().join("postgres")).unwrap();
    fs::write(dir.path().join("postgres/PG_VERSION"), "15").unwrap();
    let file = "postgresql:\npostgres.data_dir: /nonexistent";
    assert_contains(&refusal(load(&flags, &[], file)), "move the data");
}

#[test]
fn the_syntax_of_an_env_file_is_no_part_of_a_site() {
    for site in ["\"east\"", "east # Frankfurt", "east\u{a0}"] {
        let refused = load(&member(true).1, &[("PGHA_SITE", site)], "");
        assert_contains(&refusal(refused), "site");
    }
}

#[test]
fn an_image_version_in_pgha_tag_is_only_a_warning() {
    for (is_new, value, is_accepted) in [
        (true, "0.4.0", true),
        (false, "a=b", true),
        (true, "a=b", false),
    ] {
        let (_dir, flags) = member(is_new);
        let config = load(&flags, &[("PGHA_TAG", value)], "");
        let warnings = config.ok().map(|it| warnings(&it));
        assert_eq!(
            warnings.map(|it| it.contains("invalid tags")),
            is_accepted.then_some(true)
        );
    }
}
