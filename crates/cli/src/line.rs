//! Command line parsing.
//!
//! Non-flag words select commands by name or unique prefix. Flags may appear anywhere, as `--flag value`,
//! `--flag=value`, `-f value`, `-fvalue` or `-f=value`. Boolean flags only take a value after `=`. `--` ends
//! flag parsing.
//!
//! A repeated flag adds to a list. Otherwise its last value wins if etcd has the flag, because scripts rely on that.
//! A flag that only Kvorum has is refused if it has two different values, so that none is dropped unnoticed.
//!
//! Words are bytes, and so are arguments and the values of flags that take a key or a path. All other
//! flags take text and reject invalid UTF-8.
//!
//! Source: cobra v1.10.2 `command.go`, `Find`; pflag v1.0.10 `flag.go`, `parseArgs`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::command::{CommandSpec, FlagSpec, FlagType, HELP, Repetition, ToolSpec};
use crate::failure::{CommandError, ERROR};
use crate::{go, input, usage};

/// Maximum edit distance for "Did you mean this?" suggestions.
const SUGGESTION_DISTANCE_MAX: usize = 2;

/// The selected command and its unparsed arguments.
pub struct ResolvedCommand<A: 'static> {
    tool: &'static ToolSpec<A>,
    /// The command that the arguments selected.
    pub command: &'static CommandSpec<A>,
    /// The chain of commands from the root to the selected one.
    pub path: Vec<&'static CommandSpec<A>>,
    rest: Vec<Vec<u8>>,
}

/// The value of a flag.
#[derive(Clone, Debug, PartialEq)]
pub enum FlagValue {
    /// The value of a boolean flag.
    Bool(bool),
    /// The value of a UTF-8 string flag.
    Text(String),
    /// The raw bytes of a flag that takes a key or path.
    Bytes(Vec<u8>),
    /// The values of a flag that takes a path each time.
    RepeatedBytes(Vec<Vec<u8>>),
    /// The items of a list flag.
    List(Vec<String>),
    /// The value of a signed integer flag.
    Int(i64),
    /// The value of an unsigned integer flag.
    Uint(u64),
    /// The value of a duration flag.
    Duration(Duration),
}

/// Parsed flags and positional arguments.
#[derive(Clone, Debug, Default)]
pub struct ParsedArgs {
    given: BTreeMap<&'static str, FlagValue>,
    known_flags: Vec<&'static FlagSpec>,
    /// The flags of a command that only Kvorum has, without the global ones.
    extension_flags: Vec<&'static str>,
    /// The flags whose earlier value a different one has replaced.
    replaced: Vec<&'static FlagSpec>,
    /// Positional arguments.
    pub arguments: Vec<Vec<u8>>,
}

/// Finds the command that `arguments` select.
///
/// # Errors
/// Unknown top-level command. The message suggests similar ones.
pub fn resolve_command<A>(
    tool: &'static ToolSpec<A>,
    arguments: &[Vec<u8>],
) -> Result<ResolvedCommand<A>, CommandError> {
    let (path, rest) = resolve_partial_command(tool, arguments);
    if let ([_root], Some(at)) = (
        &path[..],
        first_positional_index(&rest, &accepted_flags(&path)),
    ) {
        return Err(unknown_command_error(tool, &rest[at]));
    }
    Ok(ResolvedCommand {
        tool,
        command: path[path.len() - 1],
        path,
        rest,
    })
}

/// Returns the longest command path that a command line selects, and the other words.
pub(crate) fn resolve_partial_command<A>(
    tool: &'static ToolSpec<A>,
    words: &[Vec<u8>],
) -> (Vec<&'static CommandSpec<A>>, Vec<Vec<u8>>) {
    let mut path = vec![&tool.root];
    let mut rest = words.to_vec();
    while let Some(at) = first_positional_index(&rest, &accepted_flags(&path)) {
        let Some(next) = find_subcommand(path[path.len() - 1], &rest[at]) else {
            break;
        };
        rest.remove(at);
        path.push(next);
    }
    (path, rest)
}

/// Resolves the arguments of `help` to a command path, or `None` if the command is unknown.
pub fn resolve_help_topic<A>(
    tool: &'static ToolSpec<A>,
    words: &[Vec<u8>],
) -> Option<Vec<&'static CommandSpec<A>>> {
    let mut path = vec![&tool.root];
    for word in words {
        match find_subcommand(path[path.len() - 1], word) {
            Some(next) => path.push(next),
            // After a subcommand, unknown words are that command's arguments.
            None if path.len() > 1 => break,
            None => return None,
        }
    }
    Some(path)
}

fn find_subcommand<A>(
    command: &'static CommandSpec<A>,
    word: &[u8],
) -> Option<&'static CommandSpec<A>> {
    let mut children = command.children.iter();
    if let Some(exact) = children.find(|child| child.name().as_bytes() == word) {
        return Some(exact);
    }
    let has_prefix = |child: &&CommandSpec<A>| child.name().as_bytes().starts_with(word);
    // An abbreviation means what it does in etcd 3.7, or else in older releases. Our own commands come last.
    let rank = |child: &&CommandSpec<A>| (child.is_extension, child.is_hidden);
    let mut matching: Vec<_> = command.children.iter().filter(has_prefix).collect();
    let best = matching.iter().map(rank).min()?;
    matching.retain(|child| rank(child) == best);
    matching.pop().filter(|_| matching.is_empty())
}

fn first_positional_index(words: &[Vec<u8>], flags: &[&FlagSpec]) -> Option<usize> {
    let takes_value = |word: &[u8]| {
        matches!(word, [b'-', b'-', ..] | [b'-', _])
            && !word.contains(&b'=')
            && find_flag(flags, word).is_none_or(|flag| flag.kind != FlagType::Bool)
    };
    let mut at = 0;
    while let Some(word) = words.get(at) {
        match word.as_slice() {
            b"--" => return None,
            [] | [b'-', ..] => at += if takes_value(word) { 2 } else { 1 },
            _ => return Some(at),
        }
    }
    None
}

/// The flag that a word such as `--name` or `-n` stands for.
pub(crate) fn find_flag<'a>(flags: &[&'a FlagSpec], word: &[u8]) -> Option<&'a FlagSpec> {
    flags.iter().copied().find(|flag| match word {
        [b'-', b'-', name @ ..] => flag.name.as_bytes() == name,
        [b'-', letter] => flag.has_shorthand(*letter),
        _ => false,
    })
}

/// Returns the command's own flags, its inherited flags and `--help`.
pub(crate) fn accepted_flags<A>(path: &[&'static CommandSpec<A>]) -> Vec<&'static FlagSpec> {
    let own = path.last().into_iter().flat_map(|command| command.flags);
    let inherited = path.iter().flat_map(|command| command.persistent);
    own.chain(inherited).chain([&HELP]).collect()
}

fn unknown_command_error<A>(tool: &'static ToolSpec<A>, word: &[u8]) -> CommandError {
    let root = &tool.root;
    let quoted = go::quote(word);
    let mut error = format!("unknown command {quoted} for \"{}\"", root.name());
    let lower = input::display_bytes(word).to_lowercase();
    let near = |name: &str| {
        strsim::levenshtein(&lower, name) <= SUGGESTION_DISTANCE_MAX || name.starts_with(&lower)
    };
    let names: Vec<&str> = root
        .listed_children()
        .map(|child| child.name())
        .filter(|name| near(name))
        .collect();
    if !names.is_empty() {
        error += "\n\nDid you mean this?\n";
        for name in names {
            error += &format!("\t{name}\n");
        }
    }
    let hint = format!("Run '{} --help' for usage.", root.name());
    usage_error(tool, &error, &hint)
}

fn usage_error<A>(tool: &'static ToolSpec<A>, error: &str, after: &str) -> CommandError {
    let mut text = format!("Error: {error}\n{after}");
    if tool.repeats_errors {
        text += &format!("\nError: {error}");
    }
    CommandError::verbatim(ERROR, text)
}

impl<A> ResolvedCommand<A> {
    /// The text that `--help` shows.
    pub fn help_text(&self) -> String {
        usage::render_help(self.tool, &self.path)
    }

    /// Parses the command's flags and arguments.
    ///
    /// # Errors
    /// Invalid flags or arguments. The message includes the usage text.
    pub fn parse_args(&self) -> Result<ParsedArgs, CommandError> {
        let own = self.path.iter().skip_while(|it| !it.is_extension);
        let own = own.flat_map(|it| it.flags.iter().chain(it.persistent));
        let line = ParsedArgs {
            known_flags: accepted_flags(&self.path),
            extension_flags: own.map(|it| it.name).collect(),
            ..ParsedArgs::default()
        };
        line.parse_words(&self.rest)
            .and_then(|line| self.check_argument_is_allowed_value(line))
            .map_err(|error| self.usage_error(&error))
    }

    /// Builds an error that shows the message together with the command's usage text.
    pub fn usage_error(&self, error: &str) -> CommandError {
        let usage = usage::render_usage(self.tool, &self.path);
        usage_error(self.tool, error, &usage)
    }

    /// Checks the argument against `valid_args`, if the command has any.
    fn check_argument_is_allowed_value(&self, line: ParsedArgs) -> Result<ParsedArgs, String> {
        let values = self.command.valid_args;
        if values.is_empty() || line.bool_flag(HELP.name) {
            return Ok(line);
        }
        let [word] = line.arguments.as_slice() else {
            let count = line.arguments.len();
            return Err(format!("accepts 1 arg(s), received {count}"));
        };
        if !values.iter().any(|value| value.as_bytes() == word) {
            let word = go::quote(word);
            let path: Vec<&str> = self.path.iter().map(|command| command.name()).collect();
            return Err(format!(
                "invalid argument {word} for \"{}\"",
                path.join(" ")
            ));
        }
        Ok(line)
    }
}

impl ParsedArgs {
    /// Parses `words` against the `known` flags.
    ///
    /// # Errors
    /// Invalid flags. The message matches pflag's.
    pub fn parse(known: Vec<&'static FlagSpec>, words: &[Vec<u8>]) -> Result<Self, String> {
        let line = Self {
            known_flags: known,
            ..Self::default()
        };
        line.parse_words(words)
    }

    fn parse_words(mut self, words: &[Vec<u8>]) -> Result<Self, String> {
        let mut words = words.iter();
        while let Some(word) = words.next() {
            match word.as_slice() {
                b"--" => {
                    self.arguments.extend(words.cloned());
                    break;
                }
                [b'-', b'-', flag @ ..] => self.parse_long_flag(flag, &mut words)?,
                [b'-', letters @ ..] if !letters.is_empty() => {
                    self.parse_short_flags(letters, &mut words)?;
                }
                _ => self.arguments.push(word.clone()),
            }
        }
        match self.replaced.iter().find(|it| !self.may_replace_value(it)) {
            Some(flag) => Err(format!(
                "--{} is given twice, but takes only one value",
                flag.name
            )),
            None => Ok(self),
        }
    }

    fn may_replace_value(&self, flag: &FlagSpec) -> bool {
        match flag.repetition {
            Repetition::ByCommand => !self.extension_flags.contains(&flag.name),
            Repetition::Refused => false,
            Repetition::LastWins => true,
            Repetition::RefusedWithout(other) => self.is_flag_set(other),
        }
    }

    /// Parses a command read from stdin: a transaction request or an interactive watch.
    ///
    /// # Errors
    /// Invalid flags. The message matches pflag's.
    pub fn parse_stdin_command(
        flags: &'static [FlagSpec],
        words: &[Vec<u8>],
    ) -> Result<Self, String> {
        Self::parse(flags.iter().chain([&HELP]).collect(), words)
    }

    fn parse_long_flag<'a>(
        &mut self,
        word: &[u8],
        rest: &mut impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<(), String> {
        if word.starts_with(b"-") || word.starts_with(b"=") {
            return Err(format!("bad flag syntax: --{}", input::display_bytes(word)));
        }
        let (name, value) = match word.iter().position(|&byte| byte == b'=') {
            Some(at) => (&word[..at], Some(&word[at + 1..])),
            None => (word, None),
        };
        let mut known = self.known_flags.iter();
        let known = known.find(|flag| flag.name.as_bytes() == name);
        let name = input::display_bytes(name);
        let flag = *known.ok_or_else(|| format!("unknown flag: --{name}"))?;
        let value = match value {
            Some(value) => value,
            None if flag.kind == FlagType::Bool => b"true",
            None => rest
                .next()
                .ok_or_else(|| format!("flag needs an argument: --{name}"))?,
        };
        self.set_flag_from_command_line(flag, value)
    }

    fn parse_short_flags<'a>(
        &mut self,
        letters: &[u8],
        rest: &mut impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<(), String> {
        let mut left = letters;
        while let Some((&letter, after)) = left.split_first() {
            let at = || {
                format!(
                    "'{}' in -{}",
                    char::from(letter),
                    input::display_bytes(left)
                )
            };
            let known = self
                .known_flags
                .iter()
                .find(|flag| flag.has_shorthand(letter));
            let flag = *known.ok_or_else(|| format!("unknown shorthand flag: {}", at()))?;
            let value = match after {
                [b'=', value @ ..] if !value.is_empty() => value,
                _ if flag.kind == FlagType::Bool => {
                    self.set_flag_from_command_line(flag, b"true")?;
                    left = after;
                    continue;
                }
                [] => rest
                    .next()
                    .ok_or_else(|| format!("flag needs an argument: {}", at()))?,
                _ => after,
            };
            return self.set_flag_from_command_line(flag, value);
        }
        Ok(())
    }

    fn set_flag_from_command_line(
        &mut self,
        flag: &'static FlagSpec,
        bytes: &[u8],
    ) -> Result<(), String> {
        let value = parse_flag_value(flag, bytes).map_err(|error| {
            let value = if flag.is_secret {
                String::new()
            } else {
                format!("{} ", go::quote(bytes))
            };
            let name = match flag.short {
                Some(short) => format!("-{short}, --{}", flag.name),
                None => format!("--{}", flag.name),
            };
            format!("invalid argument {value}for \"{name}\" flag: {error}")
        })?;
        match (self.given.get_mut(flag.name), value) {
            (Some(FlagValue::List(list)), FlagValue::List(more)) => list.extend(more),
            (Some(FlagValue::RepeatedBytes(list)), FlagValue::RepeatedBytes(more)) => {
                list.extend(more);
            }
            (earlier, value) => {
                if earlier.is_some_and(|it| *it != value) {
                    self.replaced.push(flag);
                }
                self.given.insert(flag.name, value);
            }
        }
        Ok(())
    }

    /// Sets a flag from another source, such as the environment.
    ///
    /// # Errors
    /// The value is invalid for this flag.
    pub fn set_flag(&mut self, flag: &'static FlagSpec, bytes: &[u8]) -> Result<(), String> {
        self.given.insert(flag.name, parse_flag_value(flag, bytes)?);
        Ok(())
    }

    /// Whether the flag was set explicitly.
    pub fn is_flag_set(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// The flags that the command accepts.
    pub fn known_flags(&self) -> &[&'static FlagSpec] {
        &self.known_flags
    }

    /// Returns a flag's value, or its default.
    ///
    /// # Panics
    /// If the command does not define the flag.
    pub fn flag_value(&self, name: &str) -> FlagValue {
        if let Some(value) = self.given.get(name) {
            return value.clone();
        }
        let flag = self.known_flags.iter().find(|flag| flag.name == name);
        let flag = flag.expect("the command must define every flag that it reads");
        parse_flag_value(flag, flag.default.as_bytes()).expect("flag defaults must parse")
    }

    /// The value of a boolean flag.
    pub fn bool_flag(&self, name: &str) -> bool {
        self.flag_value(name) == FlagValue::Bool(true)
    }

    /// The value of a string flag.
    pub fn string_flag(&self, name: &str) -> String {
        match self.flag_value(name) {
            FlagValue::Text(text) => text,
            _ => String::new(),
        }
    }

    /// The value of a flag that takes a key or a path.
    pub fn bytes_flag(&self, name: &str) -> Vec<u8> {
        match self.flag_value(name) {
            FlagValue::Bytes(bytes) => bytes,
            _ => Vec::new(),
        }
    }

    /// The value of a flag that takes a path.
    pub fn path_flag(&self, name: &str) -> PathBuf {
        input::bytes_to_path(&self.bytes_flag(name)).to_owned()
    }

    /// The value of a flag that takes a path, or `None` if it is empty.
    pub fn optional_path_flag(&self, name: &str) -> Option<PathBuf> {
        Some(self.path_flag(name)).filter(|path| !path.as_os_str().is_empty())
    }

    /// The positional arguments of a command that takes exactly `N`.
    ///
    /// # Errors
    /// There are more or fewer. The error has the text `usage`.
    pub fn exact_arguments<const N: usize>(
        &self,
        usage: &str,
    ) -> Result<[Vec<u8>; N], CommandError> {
        let arguments = self.arguments.clone().try_into();
        arguments.map_err(|_| CommandError::bad_arguments(usage))
    }

    /// The positional arguments as text.
    ///
    /// # Errors
    ///
    /// Fails if one of them is not UTF-8.
    pub fn text_arguments(&self) -> Result<Vec<String>, CommandError> {
        let to_text = |word: &Vec<u8>| input::require_utf8("argument", word);
        self.arguments.iter().map(to_text).collect()
    }

    /// The values of a flag that takes a path each time.
    pub fn path_flags(&self, name: &str) -> Vec<PathBuf> {
        let FlagValue::RepeatedBytes(values) = self.flag_value(name) else {
            return Vec::new();
        };
        values
            .iter()
            .map(|it| input::bytes_to_path(it).to_owned())
            .collect()
    }

    /// The value of a list flag.
    pub fn list_flag(&self, name: &str) -> Vec<String> {
        match self.flag_value(name) {
            FlagValue::List(list) => list,
            _ => Vec::new(),
        }
    }

    /// The value of a signed integer flag.
    pub fn int_flag(&self, name: &str) -> i64 {
        match self.flag_value(name) {
            FlagValue::Int(int) => int,
            _ => 0,
        }
    }

    /// The value of an unsigned integer flag.
    pub fn uint_flag(&self, name: &str) -> u64 {
        match self.flag_value(name) {
            FlagValue::Uint(uint) => uint,
            _ => 0,
        }
    }

    /// The value of a flag that takes a duration.
    pub fn duration_flag(&self, name: &str) -> Duration {
        match self.flag_value(name) {
            FlagValue::Duration(duration) => duration,
            _ => Duration::ZERO,
        }
    }
}

fn parse_flag_value(flag: &FlagSpec, bytes: &[u8]) -> Result<FlagValue, String> {
    let text = || str::from_utf8(bytes).map_err(|_| "not valid UTF-8");
    Ok(match flag.kind {
        FlagType::Bool => FlagValue::Bool(go::parse_bool(bytes)?),
        FlagType::Text => FlagValue::Text(text()?.to_owned()),
        FlagType::Bytes => FlagValue::Bytes(bytes.to_owned()),
        FlagType::RepeatedBytes => FlagValue::RepeatedBytes(Vec::from_iter(
            Some(bytes.to_owned()).filter(|it| !it.is_empty()),
        )),
        FlagType::List if bytes.is_empty() => FlagValue::List(Vec::new()),
        FlagType::List => FlagValue::List(text()?.split(',').map(str::to_owned).collect()),
        FlagType::Int => FlagValue::Int(go::parse_int(bytes, 0)?),
        FlagType::Uint => FlagValue::Uint(go::parse_uint(bytes, 0)?),
        FlagType::Duration => FlagValue::Duration(go::parse_duration(bytes)?),
    })
}
