//! Checks that the files which the catalog names exist.

use std::fs;
use std::path::Path;

use super::{PageFormat, entries, is_corruption, is_gone};
use crate::files::{At, FileError};

/// A file that PostgreSQL needs. For a relation, its first segment.
#[derive(Clone, Debug)]
pub struct RequiredFile {
    /// Relative to the data directory.
    pub path: String,
    /// If false, an empty file counts as missing.
    pub may_be_empty: bool,
    /// The relation's size at its last VACUUM or ANALYZE.
    pub pages: u64,
}

impl RequiredFile {
    /// Returns the path of the first missing segment. Blocks.
    pub fn first_missing(
        &self,
        data_dir: &Path,
        format: PageFormat,
    ) -> Result<Option<String>, FileError> {
        let segment_pages = u64::from(format.pages_per_file);
        let (mut path, mut segment) = (self.path.clone(), 0);
        loop {
            match size(data_dir, &path)? {
                Some(0) if segment == 0 && !self.may_be_empty => return Ok(Some(path)),
                Some(bytes) if bytes < segment_pages * format.page_bytes as u64 => return Ok(None),
                Some(_) => segment += 1,
                // Truncation empties segments and keeps their files, so an outdated size is still
                // evidence.
                None if segment == 0 || self.pages > segment * segment_pages => {
                    return Ok(Some(path));
                }
                None => return Ok(self.continues_after(data_dir, segment)?.then_some(path)),
            }
            path = format!("{}.{segment}", self.path);
        }
    }

    fn continues_after(&self, data_dir: &Path, segment: u64) -> Result<bool, FileError> {
        let (directory, _) = self.path.rsplit_once('/').unwrap_or_default();
        let prefix = format!("{}.", self.path);
        for path in entries(data_dir, directory)? {
            let number = path.strip_prefix(&prefix).and_then(|it| it.parse().ok());
            if number > Some(segment) && size(data_dir, &path)? > Some(0) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn size(data_dir: &Path, path: &str) -> Result<Option<u64>, FileError> {
    let path = data_dir.join(path);
    match fs::metadata(&path) {
        Err(error) if is_gone(&error) || is_corruption(&error) => Ok(None),
        found => Ok(Some(found.at("inspect", &path)?.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_missing_if_a_later_one_or_the_catalog_shows_it() {
        let format = PageFormat {
            page_bytes: 1,
            pages_per_file: 4,
            checksums: true,
        };
        for (files, pages, missing) in [
            (&[][..], 0, Some("global/7")),
            (&[("7", 0)], 9, None),
            (&[("7", 4)], 4, None),
            (&[("7", 4)], 5, Some("global/7.1")),
            (&[("7", 4), ("7.1", 0)], 9, None),
            (&[("7", 4), ("7.3", 1)], 0, Some("global/7.1")),
            (&[("7", 4), ("7.2", 0), ("70.2", 1)], 0, None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let global = dir.path().join("global");
            fs::create_dir(&global).unwrap();
            for (name, bytes) in files {
                fs::write(global.join(name), vec![0; *bytes]).unwrap();
            }
            let file = RequiredFile {
                path: "global/7".to_owned(),
                may_be_empty: true,
                pages,
            };
            let found = file.first_missing(dir.path(), format).unwrap();
            assert_eq!(found.as_deref(), missing, "{files:?}");
        }
    }
}
