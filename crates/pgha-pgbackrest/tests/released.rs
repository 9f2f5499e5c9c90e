//! The archiver continues with the state that released versions left in `data_dir/pgbackrest`.

use std::path::Path;

use pgha_pgbackrest::archive;

#[test]
fn the_repository_and_the_last_archived_file_are_known() {
    for release in ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"] {
        let path = format!("../../fixtures/{release}/member/pgbackrest");
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
        assert!(archive::is_known_repository(&directory, "/srv/repository"));
        let (last, _) = archive::last_archived(&directory).expect(release);
        assert!(last.starts_with("00000003"), "{release}: {last}");
    }
}
