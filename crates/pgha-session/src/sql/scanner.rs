//! Finds the words by which a statement or a function may change session state.

use super::dynamic::{self, IDENTIFIER_GAP, TEXT_GAP};
use super::effects::{Changes, Effects, is_custom_setting};
use super::lexer::{Dialect, Lexer, Token};
use super::objects::{IDENTIFIER_BYTES_MAX, Object, Use};
use super::work::Work;

/// How deep code inside strings is followed.
const DEPTH_MAX: u8 = 3;
/// How far the arguments of `set_config` are followed.
const ARGUMENT_TOKENS_MAX: usize = 256;
/// How much is read at each place where another language may have SQL.
const EMBEDDED_BYTES_MAX: usize = 512;
const START: Token<'_> = Token::Other(b';');

/// Lowercases an identifier without allocating.
fn lowercase<'a>(word: &[u8], buffer: &'a mut [u8; IDENTIFIER_BYTES_MAX]) -> &'a [u8] {
    let length = word.len().min(buffer.len());
    buffer[..length].copy_from_slice(&word[..length]);
    buffer[..length].make_ascii_lowercase();
    &buffer[..length]
}

pub(super) struct Scanner<'a> {
    changes: Changes,
    pub(super) has_parameters: bool,
    pub(super) may_have_dates: bool,
    dialect: Dialect,
    /// In PL/pgSQL, `INTO` names a variable, and `EXECUTE` runs a string.
    is_plpgsql: bool,
    on_use: &'a mut dyn FnMut(Object),
}

impl<'a> Scanner<'a> {
    pub(super) fn new(dialect: Dialect, on_use: &'a mut dyn FnMut(Object)) -> Self {
        Self {
            changes: Changes::default(),
            has_parameters: false,
            may_have_dates: false,
            dialect,
            is_plpgsql: false,
            on_use,
        }
    }

    pub(super) fn finish(mut self) -> Changes {
        if self
            .changes
            .effects
            .intersects(Effects::OPAQUE | Effects::UNTRACKED)
        {
            self.changes.work |= Work::UNKNOWN;
        }
        self.changes
    }

    /// Scans the body of a function or `DO` block.
    pub(super) fn scan_body(&mut self, code: &[u8], language: &[u8], depth: u8) {
        let was_plpgsql = std::mem::replace(
            &mut self.is_plpgsql,
            language.eq_ignore_ascii_case(b"plpgsql"),
        );
        match self.is_plpgsql || language == b"sql" {
            true => self.scan_code(code, depth),
            false => self.scan_other_language(code, depth),
        }
        if self.is_plpgsql && depth == 1 && self.changes.effects.contains(Effects::OPAQUE) {
            // A string in a variable may name a custom setting.
            let effects = self.changes.effects;
            self.scan_other_language(code, depth);
            self.changes.effects = effects;
        }
        self.is_plpgsql = was_plpgsql;
    }

    fn scan_code(&mut self, code: &[u8], depth: u8) {
        if depth > DEPTH_MAX {
            return self.changes.effects.insert(Effects::OPAQUE);
        }
        let mut lexer = Lexer::new(code, self.dialect);
        while lexer.peek().is_some() {
            self.scan_statement(&mut lexer, depth);
        }
    }

    /// Such code may do anything. A planned move reads the state back, for which this finds the
    /// names of custom settings, and the state that cannot be read.
    fn scan_other_language(&mut self, code: &[u8], depth: u8) {
        self.changes.effects |= Effects::OPAQUE;
        let mut words = code.split(|it| !it.is_ascii_alphanumeric() && *it != b'_');
        // The session-wide variables of PL/Python and PL/Perl.
        if words.any(|word| matches!(word, b"GD" | b"_SHARED")) {
            self.changes.effects |= Effects::UNTRACKED;
        }
        let code: Vec<u8> = code.iter().copied().filter(|it| *it != b'\\').collect();
        for at in
            (1..code.len()).filter(|at| depth <= DEPTH_MAX && b"\"'`{;\n".contains(&code[at - 1]))
        {
            let piece = &code[at..code.len().min(at + EMBEDDED_BYTES_MAX)];
            self.scan_statement(&mut Lexer::new(piece, self.dialect), DEPTH_MAX);
        }
    }

    /// Scans up to the next semicolon. `depth` is 0 for the client's own statements.
    pub(super) fn scan_statement(&mut self, lexer: &mut Lexer<'_>, depth: u8) {
        let (mut previous, mut buffer) = (START, [0; IDENTIFIER_BYTES_MAX]);
        // The token before the current, possibly qualified, name.
        let mut before_name = START;
        let mut is_copy = false;
        // A table that is written comes after the word that writes.
        let mut work = Work::empty();
        let (mut effects, mut has_bind, mut updates) = (Effects::empty(), depth == 0, false);
        while let Some(token) = lexer.next().filter(|it| *it != START) {
            if ![token, previous].contains(&Token::Other(b'.')) {
                before_name = previous;
            }
            match token {
                // An identifier with Unicode escapes.
                Token::Quoted(name) if previous == Token::Other(b'&') && name.contains(&b'\\') => {
                    effects |= Effects::OPAQUE;
                }
                Token::Word(word) | Token::Quoted(word) => {
                    let is_first = previous == START
                        || (depth > 0 && previous.is_any(&["begin", "then", "else", "loop"]));
                    if depth > 0 && is_computed_code(token, before_name, lexer) {
                        effects |= Effects::OPAQUE;
                    }
                    let how = if work.contains(Work::WRITE) {
                        Use::Write
                    } else {
                        Use::Read
                    };
                    (self.on_use)(Object::new(how, word));
                    if depth > 0 && !is_constant(word) {
                        work |= Work::ANY_TABLE;
                    }
                    let word = lowercase(word, &mut buffer);
                    if is_first {
                        work |= Work::of_command(word);
                        self.scan_command(word, lexer.clone(), depth);
                        has_bind &= word != b"prepare";
                        is_copy |= word == b"copy";
                    }
                    updates |= word == b"update";
                    work |= Work::of_word(word, previous, self.is_plpgsql);
                    match word {
                        b"execute" if self.is_plpgsql => self.scan_execute(lexer.clone(), depth),
                        b"temp" | b"temporary" if self.is_plpgsql && previous.is_any(&["into"]) => {
                        }
                        b"drop" if previous.is_any(&["commit"]) => effects -= Effects::TEMPORARY,
                        _ => effects |= word_effects(word, previous, updates),
                    }
                }
                Token::Other(b'(') => {
                    if let Some(name) = previous.identifier() {
                        (self.on_use)(Object::new(Use::Call, name));
                        let name = lowercase(name, &mut buffer);
                        self.changes.work |= Work::of_call(name);
                        match name {
                            b"set_config" => self.scan_set_config(lexer.clone(), has_bind),
                            name => self.changes.effects |= function_effects(name),
                        }
                    }
                }
                // A file or a program on the server.
                Token::String(_) | Token::Dollar(_) | Token::Parameter(_)
                    if is_copy && previous.is_any(&["to", "from", "program"]) =>
                {
                    self.changes.work |= Work::EXTERNAL;
                }
                Token::Parameter(_) => self.has_parameters = true,
                Token::String(text) | Token::Dollar(text) => {
                    self.may_have_dates |= text.iter().any(u8::is_ascii_digit);
                }
                _ => {}
            }
            previous = token;
        }
        self.changes.work |= work;
        self.changes.effects |= effects;
    }

    fn scan_execute(&mut self, mut rest: Lexer<'_>, depth: u8) {
        // Not in `GRANT` or `CREATE TRIGGER`.
        if !rest.accept(&["on", "function", "procedure"]) {
            self.scan_code(&dynamic::template(&mut rest), depth + 1);
        }
    }

    fn scan_do(&mut self, mut rest: Lexer<'_>, depth: u8) {
        let (mut code, mut language) = (Vec::new(), &b"plpgsql"[..]);
        while let Some(token) = rest.next() {
            match token {
                Token::Dollar(piece) => code.extend(piece),
                Token::String(piece) => code.extend(dynamic::unescape(piece, rest.is_escaped)),
                _ if token.is_any(&["language"]) => {
                    language = rest.next().and_then(Token::text).unwrap_or_default();
                }
                START => break,
                _ => return self.changes.effects.insert(Effects::OPAQUE),
            }
        }
        self.scan_body(&code, language, depth + 1);
    }

    fn scan_command(&mut self, command: &[u8], mut rest: Lexer<'_>, depth: u8) {
        let effects = match command {
            b"begin" | b"start" if depth == 0 => return self.changes.modes.scan(rest),
            b"do" => return self.scan_do(rest, depth),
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
        match is_constant(name) {
            true => self.changes.add_setting_to(name, rest.nth(1), is_local),
            false => self.changes.add_computed_setting(is_local),
        }
    }

    fn scan_set_config(&mut self, rest: Lexer<'_>, has_bind: bool) {
        let [name, value, is_local] = constant_arguments(rest);
        let is_local = is_local.is_some_and(|it| it.has_value(&["true", "t", "on"]));
        match name {
            Some(Token::String(name) | Token::Dollar(name)) if is_constant(name) => {
                self.changes.add_setting_to(name, value, is_local);
            }
            Some(Token::Parameter(number)) if has_bind => {
                self.changes.name_parameters.insert((number, is_local));
            }
            _ => self.changes.add_computed_setting(is_local),
        }
    }
}

fn is_constant(name: &[u8]) -> bool {
    !name
        .iter()
        .any(|it| matches!(*it, b'\\' | IDENTIFIER_GAP | TEXT_GAP))
}

/// Whether a gap in dynamic SQL may stand for more than the name of a table or column.
fn is_computed_code(name: Token<'_>, before: Token<'_>, rest: &Lexer<'_>) -> bool {
    let has = |gap| name.identifier().is_some_and(|it| it.contains(&gap));
    let is_table = || {
        before.is_any(&[
            "into", "update", "table", "only", "truncate", "exists", "of",
        ])
    };
    if !(has(IDENTIFIER_GAP) || has(TEXT_GAP)) || is_table() {
        return false;
    }
    let is_text =
        has(TEXT_GAP) && matches!(name, Token::Word(_)) && !before.is_any(&["from", "join"]);
    is_text || before == START || rest.peek() == Some(Token::Other(b'('))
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
        b"query_to_xml" | b"query_to_xml_and_xmlschema" | b"ts_stat" => Effects::OPAQUE,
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
