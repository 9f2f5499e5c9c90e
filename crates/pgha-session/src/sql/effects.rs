//! Finds the words by which a statement or a function may change session state.

use std::collections::BTreeSet;

use super::lexer::{Dialect, Lexer, Token};
use super::modes::Modes;

bitflags::bitflags! {
    /// What a statement may do to its session.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub(crate) struct Effects: u16 {
        /// Changes settings that are known by name.
        const NAMED_SETTINGS = 1;
        /// Changes any built-in setting.
        const SETTINGS = 1 << 1;
        const PREPARED = 1 << 2;
        const ADVISORY_LOCKS = 1 << 3;
        const LISTEN = 1 << 4;
        const TEMPORARY = 1 << 5;
        const HELD_CURSORS = 1 << 6;
        /// Creates state that cannot be read back, like `setseed`.
        const UNTRACKED = 1 << 7;
        /// Resets settings.
        const RESET = 1 << 8;
        /// Releases state that cannot move.
        const RELEASE = 1 << 9;
        /// Runs a prepared statement.
        const EXECUTE = 1 << 10;
        /// Sends a notification, for which a transaction ID is assigned only at commit.
        const NOTIFY = 1 << 11;
        /// Lowers `synchronous_commit`.
        const ASYNC_COMMIT = 1 << 12;
        /// May commit on another server, like `dblink`.
        const REMOTE_WRITE = 1 << 13;
    }
}

impl Effects {
    /// All state that can be read back.
    pub(crate) const READABLE: Self = Self::from_bits_retain(Self::UNTRACKED.bits() - 1);
}

/// How many setting names are tracked.
const NAMES_MAX: usize = 1024;
const NAME_BYTES_MAX: usize = 1024;
/// PostgreSQL truncates identifiers to this length.
const IDENTIFIER_BYTES_MAX: usize = 63;
/// How deep code inside strings is followed.
const DEPTH_MAX: u8 = 3;
/// How far the arguments of `set_config` are followed.
const ARGUMENT_TOKENS_MAX: usize = 256;

/// The changes that a statement may make to its session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    pub(crate) effects: Effects,
    /// The settings that it names, in lowercase.
    pub(crate) names: BTreeSet<Vec<u8>>,
    /// The parameters that hold the name of a setting, each with whether the change is local.
    pub(crate) name_parameters: BTreeSet<(usize, bool)>,
    pub(crate) modes: Modes,
}

impl Changes {
    pub(crate) fn merge(&mut self, other: &Self) {
        self.effects |= other.effects;
        for name in &other.names {
            self.add_name(name.clone());
        }
    }

    fn add_name(&mut self, name: Vec<u8>) {
        if self.names.len() < NAMES_MAX && name.len() <= NAME_BYTES_MAX {
            self.names.insert(name);
        } else if !self.names.contains(&name) {
            self.effects |= Effects::UNTRACKED;
        }
    }

    /// Records the change of a setting to an unknown value.
    pub(crate) fn add_setting(&mut self, name: &[u8], is_local: bool) {
        self.add_setting_to(name, None, is_local);
    }

    fn add_setting_to(&mut self, name: &[u8], value: Option<Token<'_>>, is_local: bool) {
        let name = name.to_ascii_lowercase();
        let waits = value.is_some_and(|it| it.has_value(&["on", "remote_apply", "default"]));
        match &name[..] {
            b"synchronous_commit" if !waits => self.effects |= Effects::ASYNC_COMMIT,
            b"seed" => self.effects |= Effects::UNTRACKED,
            b"transaction_isolation" | b"transaction_read_only" | b"transaction_deferrable" => {
                self.modes.is_unknown = true;
            }
            _ => {}
        }
        if !is_local {
            self.effects |= Effects::NAMED_SETTINGS;
        }
        // After a local change, a custom setting is empty instead of undefined.
        if !is_local || is_custom_setting(&name) {
            self.add_name(name);
        }
    }
}

/// Custom settings are missing from `pg_settings`, and can only be read by name.
pub(crate) fn is_custom_setting(name: &[u8]) -> bool {
    name.contains(&b'.')
}

/// Hashes a function name regardless of case and encoding (FNV-1a).
pub(crate) fn name_hash(name: &[u8]) -> u32 {
    let bytes = name
        .iter()
        .take(IDENTIFIER_BYTES_MAX)
        .take_while(|it| it.is_ascii());
    bytes.fold(0x811c_9dc5, |hash, byte| {
        (hash ^ u32::from(byte.to_ascii_lowercase())).wrapping_mul(0x0100_0193)
    })
}

/// Lowercases an identifier without allocating.
fn lowercase<'a>(word: &[u8], buffer: &'a mut [u8; IDENTIFIER_BYTES_MAX]) -> &'a [u8] {
    let length = word.len().min(buffer.len());
    buffer[..length].copy_from_slice(&word[..length]);
    buffer[..length].make_ascii_lowercase();
    &buffer[..length]
}

pub(super) struct Scanner<'a> {
    pub(super) changes: Changes,
    dialect: Dialect,
    on_call: &'a mut dyn FnMut(u32),
}

impl<'a> Scanner<'a> {
    pub(super) fn new(dialect: Dialect, on_call: &'a mut dyn FnMut(u32)) -> Self {
        Self {
            changes: Changes::default(),
            dialect,
            on_call,
        }
    }

    /// Scans the body of a function or `DO` block, or a string that such a body executes.
    pub(super) fn scan_code(&mut self, code: &[u8], depth: u8) {
        let mut lexer = Lexer::new(code, self.dialect);
        while depth <= DEPTH_MAX && lexer.peek().is_some() {
            self.scan_statement(&mut lexer, depth);
        }
    }

    /// Scans up to the next semicolon. `depth` is 0 for the client's own statements.
    pub(super) fn scan_statement(&mut self, lexer: &mut Lexer<'_>, depth: u8) {
        const START: Token<'_> = Token::Other(b';');
        let (mut previous, mut buffer) = (START, [0; IDENTIFIER_BYTES_MAX]);
        let (mut runs_strings, mut has_bind, mut updates) = (false, depth == 0, false);
        while let Some(token) = lexer.next() {
            match token {
                START => return,
                Token::Word(word) | Token::Quoted(word) => {
                    let is_first = previous == START
                        || (depth > 0 && previous.is_any(&["begin", "then", "else", "loop"]));
                    // The session-wide variables of PL/Python and PL/Perl.
                    if depth > 0 && matches!(word, b"GD" | b"_SHARED") {
                        self.changes.effects |= Effects::UNTRACKED;
                    }
                    let word = lowercase(word, &mut buffer);
                    if is_first {
                        if depth == 0 && matches!(word, b"begin" | b"start") {
                            self.changes.modes.scan(lexer.clone());
                        }
                        self.scan_command(word, lexer.clone());
                        runs_strings |= word == b"do";
                        has_bind &= word != b"prepare";
                    }
                    runs_strings |= depth > 0 && word == b"execute";
                    updates |= word == b"update";
                    self.changes.effects |= word_effects(word, previous, updates);
                }
                Token::Other(b'(') => {
                    if let Some(name) = previous.identifier() {
                        (self.on_call)(name_hash(name));
                        match lowercase(name, &mut buffer) {
                            b"set_config" => self.scan_set_config(lexer.clone(), has_bind),
                            name => self.changes.effects |= function_effects(name),
                        }
                    }
                }
                Token::Dollar(code) if runs_strings => self.scan_code(code, depth + 1),
                Token::String(code) if runs_strings => {
                    let code = String::from_utf8_lossy(code).replace("''", "'");
                    // An appended piece, such as `|| ' SET n = 1'`, does not start a statement.
                    let before = if previous == Token::Other(b'|') {
                        "|"
                    } else {
                        ""
                    };
                    self.scan_code([before, &code].concat().as_bytes(), depth + 1);
                }
                _ => {}
            }
            previous = token;
        }
    }

    fn scan_command(&mut self, command: &[u8], mut rest: Lexer<'_>) {
        let effects = match command {
            b"set" => return self.scan_set(rest),
            b"reset" => {
                let name = setting_name(&mut rest);
                if is_custom_setting(&name) {
                    self.changes.add_setting(&name, true);
                }
                Effects::RESET
            }
            b"discard" => Effects::RESET | Effects::RELEASE,
            b"unlisten" | b"close" | b"drop" => Effects::RELEASE,
            b"prepare" | b"deallocate" => Effects::PREPARED,
            b"listen" => Effects::LISTEN,
            b"notify" => Effects::NOTIFY,
            b"load" if matches!(rest.next(), Some(Token::String(_) | Token::Dollar(_))) => {
                Effects::UNTRACKED
            }
            _ => return,
        };
        self.changes.effects |= effects;
    }

    fn scan_set(&mut self, mut rest: Lexer<'_>) {
        let mut name = setting_name(&mut rest);
        let is_local = name == b"local";
        while matches!(&name[..], b"local" | b"session") {
            name = setting_name(&mut rest);
        }
        let name: &[u8] = match &name[..] {
            b"transaction" => return self.changes.modes.scan(rest),
            b"constraints" => return,
            b"time" => b"timezone",
            b"authorization" => b"session_authorization",
            // Any other special form is no known name, so all of `pg_settings` is read.
            name => name,
        };
        self.changes.add_setting_to(name, rest.nth(1), is_local);
    }

    fn scan_set_config(&mut self, rest: Lexer<'_>, has_bind: bool) {
        let [name, value, is_local] = constant_arguments(rest);
        let is_local = is_local.is_some_and(|it| it.has_value(&["true", "t", "on"]));
        match name {
            Some(Token::String(name) | Token::Dollar(name)) if !name.contains(&b'\\') => {
                self.changes.add_setting_to(name, value, is_local);
            }
            Some(Token::Parameter(number)) if has_bind => {
                self.changes.name_parameters.insert((number, is_local));
            }
            _ if is_local => {}
            _ => self.changes.effects |= Effects::UNTRACKED,
        }
    }
}

fn word_effects(word: &[u8], previous: Token<'_>, updates: bool) -> Effects {
    const BEFORE_TEMPORARY: &[&str] = &["create", "into", "local", "global", "replace"];
    match word {
        b"temp" | b"temporary" if previous.is_any(BEFORE_TEMPORARY) => Effects::TEMPORARY,
        b"pg_temp" => Effects::TEMPORARY,
        b"hold" if previous.is_any(&["with"]) => Effects::HELD_CURSORS,
        b"pg_settings" if updates => Effects::SETTINGS,
        b"execute" => Effects::EXECUTE,
        _ => Effects::empty(),
    }
}

fn function_effects(name: &[u8]) -> Effects {
    match name {
        b"pg_advisory_lock"
        | b"pg_advisory_lock_shared"
        | b"pg_try_advisory_lock"
        | b"pg_try_advisory_lock_shared" => Effects::ADVISORY_LOCKS,
        b"pg_advisory_unlock" | b"pg_advisory_unlock_shared" | b"pg_advisory_unlock_all" => {
            Effects::RELEASE
        }
        b"pg_create_physical_replication_slot" | b"pg_create_logical_replication_slot" => {
            Effects::TEMPORARY
        }
        b"pg_drop_replication_slot" => Effects::RELEASE,
        b"pg_notify" => Effects::NOTIFY,
        b"dblink" | b"dblink_exec" => Effects::REMOTE_WRITE,
        b"set_limit" => Effects::SETTINGS,
        b"setseed"
        | b"set_user"
        | b"set_user_u"
        | b"set_session_auth"
        | b"dblink_connect"
        | b"dblink_connect_u"
        | b"pg_backup_start"
        | b"pg_start_backup"
        | b"pg_replication_origin_session_setup" => Effects::UNTRACKED,
        _ => Effects::empty(),
    }
}

/// Reads a name such as `work_mem` or `app."tenant"`, in lowercase.
fn setting_name(lexer: &mut Lexer<'_>) -> Vec<u8> {
    let mut name = Vec::new();
    while let Some(part) = lexer.next().and_then(Token::identifier) {
        name.extend(part.iter().map(u8::to_ascii_lowercase));
        if !lexer.accept_if(|token| token == Token::Other(b'.')) {
            break;
        }
        name.push(b'.');
    }
    name
}

/// Reads three arguments, and returns those that are a single token apart from parentheses and
/// casts.
fn constant_arguments(rest: Lexer<'_>) -> [Option<Token<'_>>; 3] {
    let (mut arguments, mut index, mut depth) = ([None; 3], 0, 0);
    let (mut tokens, mut in_cast) = (Vec::new(), false);
    for token in rest.take(ARGUMENT_TOKENS_MAX) {
        match token {
            Token::Other(end @ (b',' | b')')) if depth == 0 => {
                arguments[index] = tokens.pop().filter(|_| tokens.is_empty());
                (index, in_cast) = (index + 1, false);
                tokens.clear();
                if end == b')' || index == arguments.len() {
                    break;
                }
            }
            Token::Other(b'(' | b'[') => depth += 1,
            Token::Other(b')' | b']') => depth -= 1,
            Token::Other(b':') => in_cast = true,
            Token::Word(_) if in_cast => in_cast = false,
            _ => tokens.push(token),
        }
    }
    arguments
}
