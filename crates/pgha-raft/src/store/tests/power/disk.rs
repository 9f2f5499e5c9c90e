//! A disk model that keeps all synced data, and an arbitrary part of the rest.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::path::{Path, PathBuf};

use rand::RngExt;
use rand::rngs::StdRng;

use super::trace::{Call, TraceEvent};

/// The unit that a disk writes whole or not at all.
const SECTOR_BYTES: usize = 512;

/// What becomes of what was not synced.
pub(super) enum Unsynced<'a> {
    /// All of it is gone.
    Lost,
    /// Each write independently survives fully, partly or not at all. Of a directory's changes, a
    /// prefix survives.
    Some(&'a mut StdRng),
}

/// A change of a file, or of the names in a directory.
#[derive(Clone)]
enum Change {
    Write(usize, Vec<u8>),
    Length(usize),
    Put(String, usize),
    Remove(String),
    Rename(String, String, usize),
}

#[derive(Clone)]
enum Content {
    File(Vec<u8>),
    Dir(BTreeMap<String, usize>),
}

struct Node {
    durable: Content,
    /// A directory's current entries, including unsynced ones.
    names: BTreeMap<String, usize>,
    /// Each unsynced change, with the id of its call and whether that has returned.
    unsynced: Vec<(u64, bool, Change)>,
    position: usize,
}

/// Models everything below one existing directory.
pub(super) struct ModelDisk {
    root: PathBuf,
    nodes: Vec<Node>,
    /// What each running sync will have covered: the calls that had ended when it began.
    syncs: HashMap<u64, (usize, Vec<u64>)>,
}

impl ModelDisk {
    /// The directory as it is, all of it durable.
    pub(super) fn new(root: &Path) -> Self {
        let mut disk = Self {
            root: root.to_owned(),
            nodes: Vec::new(),
            syncs: HashMap::new(),
        };
        disk.load(root);
        disk
    }

    fn load(&mut self, path: &Path) -> usize {
        let id = self.nodes.len();
        if !path.is_dir() {
            let content = Content::File(fs::read(path).unwrap());
            self.nodes.push(Node::new(content));
            return id;
        }
        self.nodes.push(Node::new(Content::Dir(BTreeMap::new())));
        let mut names = BTreeMap::new();
        for entry in fs::read_dir(path).unwrap() {
            let entry = entry.unwrap();
            let name = entry.file_name().into_string().unwrap();
            names.insert(name, self.load(&entry.path()));
        }
        self.nodes[id] = Node::new(Content::Dir(names));
        id
    }

    /// Applies one trace event. Ignores paths outside the directory.
    pub(super) fn apply_event(&mut self, step: &TraceEvent) {
        let (TraceEvent::Begins(id, call) | TraceEvent::Ends(id, call)) = step;
        let (id, ends) = (*id, matches!(step, TraceEvent::Ends(..)));
        let empty_dir = || Content::Dir(BTreeMap::new());
        match call {
            Call::Write { path, .. } if ends => self.end_write(id, path),
            Call::Write {
                path,
                bytes,
                offset,
            } => self.write(id, path, bytes, *offset),
            Call::Sync(_) if ends => self.end_sync(id),
            Call::Sync(path) => self.begin_sync(id, path),
            // Other calls take effect atomically when they return.
            _ if !ends => {}
            Call::SetLength { path, bytes } => {
                self.set_length(id, path, usize::try_from(*bytes).unwrap());
            }
            Call::Open {
                path,
                create,
                truncate,
            } => self.open(id, path, *create, *truncate),
            Call::MakeDir(path) => self.make(id, path, empty_dir()),
            Call::Rename(from, to) => self.rename(id, from, to),
            Call::Remove(path) => self.remove(id, path),
        }
    }

    /// Writes the directory as it would be after a power loss now.
    pub(super) fn write_out(&self, to: &Path, unsynced: &mut Unsynced<'_>) {
        self.write_node(0, to, unsynced);
    }

    fn write_node(&self, id: usize, to: &Path, left: &mut Unsynced<'_>) {
        let Node {
            durable, unsynced, ..
        } = &self.nodes[id];
        let mut content = durable.clone();
        let changes = unsynced.iter().map(|(_, _, change)| change);
        match (&mut content, &mut *left) {
            (_, Unsynced::Lost) => {}
            (Content::File(bytes), Unsynced::Some(random)) => {
                changes.for_each(|change| apply_partially(bytes, change, random));
            }
            (Content::Dir(_), Unsynced::Some(random)) => {
                let count = random.random_range(0..=unsynced.len());
                changes.take(count).for_each(|change| content.apply(change));
            }
        }
        match content {
            Content::File(bytes) => fs::write(to, bytes).unwrap(),
            Content::Dir(names) => {
                fs::create_dir_all(to).unwrap();
                for (name, id) in names {
                    self.write_node(id, &to.join(name), left);
                }
            }
        }
    }

    fn find(&self, path: &Path) -> Option<usize> {
        let below = path.strip_prefix(&self.root).ok()?;
        let found = below.iter().try_fold(0, |id, name| {
            self.nodes[id].names.get(name.to_str()?).copied()
        });
        // An open but unlinked file never survives a power loss.
        let gone = path.to_string_lossy().ends_with("(deleted)");
        assert!(found.is_some() || gone, "{} is not known", path.display());
        found
    }

    fn write(&mut self, id: u64, path: &Path, bytes: &[u8], offset: Option<u64>) {
        let Some(node) = self.find(path) else { return };
        let node = &mut self.nodes[node];
        let at = offset.map_or(node.position, |offset| usize::try_from(offset).unwrap());
        if offset.is_none() {
            node.position = at + bytes.len();
        }
        let change = Change::Write(at, bytes.to_vec());
        node.unsynced.push((id, false, change));
    }

    fn end_write(&mut self, id: u64, path: &Path) {
        let Some(node) = self.find(path) else { return };
        let unsynced = self.nodes[node].unsynced.iter_mut();
        for (_, ended, _) in unsynced.filter(|(step, ..)| *step == id) {
            *ended = true;
        }
    }

    fn set_length(&mut self, id: u64, path: &Path, bytes: usize) {
        let Some(node) = self.find(path) else { return };
        let change = Change::Length(bytes);
        self.nodes[node].unsynced.push((id, true, change));
    }

    fn open(&mut self, id: u64, path: &Path, create: bool, truncate: bool) {
        if !path.starts_with(&self.root) {
            return;
        }
        let (dir, name) = self.parent(path);
        if create && !self.nodes[dir].names.contains_key(&name) {
            return self.make(id, path, Content::File(Vec::new()));
        }
        if truncate {
            self.set_length(id, path, 0);
        }
        let node = self.find(path).unwrap();
        self.nodes[node].position = 0;
    }

    fn begin_sync(&mut self, id: u64, path: &Path) {
        let Some(node) = self.find(path) else { return };
        let unsynced = self.nodes[node].unsynced.iter();
        let ended = unsynced.filter(|(_, ended, _)| *ended);
        let covered = ended.map(|(step, ..)| *step).collect();
        self.syncs.insert(id, (node, covered));
    }

    fn end_sync(&mut self, id: u64) {
        let Some((node, steps)) = self.syncs.remove(&id) else {
            return;
        };
        let node = &mut self.nodes[node];
        let is_covered = |change: &mut (u64, bool, Change)| steps.contains(&change.0);
        for (_, _, change) in node.unsynced.extract_if(.., is_covered) {
            node.durable.apply(&change);
        }
    }

    fn parent(&self, path: &Path) -> (usize, String) {
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        (self.find(path.parent().unwrap()).unwrap(), name)
    }

    fn change_names(&mut self, id: u64, dir: usize, change: Change) {
        let Node {
            names, unsynced, ..
        } = &mut self.nodes[dir];
        rename_in(names, &change);
        unsynced.push((id, true, change));
    }

    fn make(&mut self, id: u64, path: &Path, content: Content) {
        if !path.starts_with(&self.root) {
            return;
        }
        let (dir, name) = self.parent(path);
        let node = self.nodes.len();
        self.nodes.push(Node::new(content));
        self.change_names(id, dir, Change::Put(name, node));
    }

    fn rename(&mut self, id: u64, from: &Path, to: &Path) {
        let Some(node) = self.find(from) else { return };
        let ((dir, old), (other, new)) = (self.parent(from), self.parent(to));
        let from = from.display();
        assert_eq!(dir, other, "from one directory to another: {from}");
        self.change_names(id, dir, Change::Rename(old, new, node));
    }

    fn remove(&mut self, id: u64, path: &Path) {
        if self.find(path).is_some() {
            let (dir, name) = self.parent(path);
            self.change_names(id, dir, Change::Remove(name));
        }
    }
}

impl Node {
    fn new(durable: Content) -> Self {
        let names = match &durable {
            Content::File(_) => BTreeMap::new(),
            Content::Dir(names) => names.clone(),
        };
        Self {
            durable,
            names,
            unsynced: Vec::new(),
            position: 0,
        }
    }
}

impl Content {
    fn apply(&mut self, change: &Change) {
        match self {
            Self::File(bytes) => apply(bytes, change),
            Self::Dir(names) => rename_in(names, change),
        }
    }
}

fn apply(bytes: &mut Vec<u8>, change: &Change) {
    match change {
        Change::Length(length) => bytes.resize(*length, 0),
        Change::Write(at, new) => {
            bytes.resize(bytes.len().max(at + new.len()), 0);
            bytes[*at..at + new.len()].copy_from_slice(new);
        }
        _ => panic!("a file has no names in it"),
    }
}

/// Applies a change fully, not at all, or for random sectors.
fn apply_partially(bytes: &mut Vec<u8>, change: &Change, random: &mut StdRng) {
    let torn = match random.random_range(0..3) {
        0 => return,
        1 => return apply(bytes, change),
        _ => change,
    };
    let Change::Write(at, new) = torn else { return };
    let mut start = 0;
    while start < new.len() {
        let end = ((at + start) / SECTOR_BYTES + 1) * SECTOR_BYTES - at;
        let end = end.min(new.len());
        if random.random() {
            apply(bytes, &Change::Write(at + start, new[start..end].to_vec()));
        }
        start = end;
    }
}

fn rename_in(names: &mut BTreeMap<String, usize>, change: &Change) {
    match change {
        Change::Put(name, id) => {
            names.insert(name.clone(), *id);
        }
        Change::Remove(name) => {
            names.remove(name);
        }
        Change::Rename(old, new, id) => {
            names.remove(old);
            names.insert(new.clone(), *id);
        }
        Change::Write(..) | Change::Length(_) => panic!("a directory has no bytes"),
    }
}
