//! `pgha-ctl bundle`: what a bug report needs, in one archive.

mod collect;
mod mask;

use std::fmt::Write as _;
use std::fs::{File, OpenOptions};
use std::io;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use serde::Serialize;
use tar::{Builder, Header};

use crate::error::{CtlError, Result};
use crate::session::Session;

/// The command that shows a member's log, which members do not serve remotely.
const LOGS_COMMAND: &str = "journalctl -u pgha --since '2 hours ago'";

/// One file of the archive.
#[derive(Clone, Debug, Serialize)]
struct Part {
    name: String,
    /// A description for the table of contents.
    what: String,
    #[serde(skip)]
    text: String,
}

impl Part {
    fn new(name: &str, what: &str, text: String) -> Self {
        Self {
            name: name.to_owned(),
            what: what.to_owned(),
            text,
        }
    }
}

#[derive(Serialize)]
struct BundleSummary {
    file: PathBuf,
    files: Vec<Part>,
    /// What could not be reached, and why.
    missing: Vec<String>,
    /// The command that shows a member's log on its host.
    logs: &'static str,
}

pub(crate) async fn run(session: &Session, file: Option<PathBuf>) -> Result {
    let contact = session.contact().await?;
    let at = Timestamp::now();
    let cluster = &contact.status.cluster;
    let name = format!("pgha-{cluster}-{}", at.strftime("%Y%m%dT%H%M%SZ"));
    let file = file.unwrap_or_else(|| format!("{name}.tar.gz").into());
    // Create the file before querying the members, to fail early if it exists.
    let archive = create(&file)?;
    let collected = collect::from_members(session, contact).await;
    let contents = Part::new("contents.txt", "this list", contents(&collected, at));
    let files: Vec<Part> = [contents].into_iter().chain(collected.parts).collect();
    archive.write(&name, &files, at)?;
    let written = BundleSummary {
        file,
        files,
        missing: collected.missing,
        logs: LOGS_COMMAND,
    };
    session.print(&written, text)
}

/// Lists what the archive contains and what is missing.
fn contents(collected: &collect::Collected, at: Timestamp) -> String {
    let mut text = format!(
        "Written by pgha-ctl {} at {at}\n{}\n",
        env!("CARGO_PKG_VERSION"),
        collected.versions
    );
    for Part { name, what, .. } in &collected.parts {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{name}: {what}");
    }
    text.push_str("\nCould not be collected:\n");
    if collected.missing.is_empty() {
        text.push_str("nothing\n");
    }
    for missing in &collected.missing {
        let _ = writeln!(text, "{missing}");
    }
    let _ = writeln!(
        text,
        "\nLogs are not included. To collect them, run on each member's host:\n{LOGS_COMMAND}"
    );
    text
}

fn text(written: &BundleSummary) -> String {
    let mut text = format!(
        "{}: {} files, with secrets redacted; review it before sharing\n",
        written.file.display(),
        written.files.len()
    );
    for missing in &written.missing {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "not included: {missing}");
    }
    let _ = writeln!(
        text,
        "not included: logs; run `{LOGS_COMMAND}` on each member's host"
    );
    text
}

/// A new archive file, removed on drop unless it is complete.
#[derive(Debug)]
struct Archive {
    file: File,
    path: PathBuf,
    is_complete: bool,
}

fn create(path: &Path) -> Result<Archive> {
    let mut new = OpenOptions::new();
    let file = new.write(true).create_new(true).mode(0o600).open(path);
    let file = file.map_err(|error| file_error(path, &error))?;
    Ok(Archive {
        file,
        path: path.to_owned(),
        is_complete: false,
    })
}

fn file_error(path: &Path, error: &io::Error) -> CtlError {
    CtlError::Refused(format!(
        "could not write {}: {error}; specify a different file with `pgha-ctl bundle FILE`",
        path.display()
    ))
}

impl Archive {
    /// Puts the parts into a directory of this name, so that they do not mix with other files where
    /// they are unpacked.
    fn write(mut self, directory: &str, parts: &[Part], at: Timestamp) -> Result {
        let packed = pack(&mut self.file, directory, parts, at);
        packed.map_err(|error| file_error(&self.path, &error))?;
        self.is_complete = true;
        Ok(())
    }
}

impl Drop for Archive {
    fn drop(&mut self) {
        if !self.is_complete {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

fn pack(file: &mut File, directory: &str, parts: &[Part], at: Timestamp) -> io::Result<()> {
    let mut archive = Builder::new(GzEncoder::new(file, Compression::default()));
    for part in parts {
        let mut header = Header::new_gnu();
        header.set_size(part.text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(u64::try_from(at.as_second()).unwrap_or_default());
        let path = format!("{directory}/{}", part.name);
        archive.append_data(&mut header, path, part.text.as_bytes())?;
    }
    archive.into_inner()?.finish()?.flush()
}
