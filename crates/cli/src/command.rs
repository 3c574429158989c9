//! Declarative definitions of commands and flags.

/// A command line tool: its command tree and help style. The style differs between etcd's tools.
pub struct ToolSpec<A: 'static> {
    /// The root command, which holds the global flags.
    pub root: CommandSpec<A>,
    /// Command group headings in the root's help, in order. Empty for a flat list.
    pub groups: &'static [&'static str],
    /// A footer that is appended to every help text.
    pub help_footer: &'static str,
    /// Whether help begins with the description of the command.
    pub shows_description: bool,
    /// Whether a subcommand's help lists the global flags.
    pub lists_global_flags: bool,
    /// Whether usage errors are printed both before and after the usage text.
    pub repeats_errors: bool,
}

/// A command with its flags and subcommands. Keep subcommands sorted by name: help prints them in order.
pub struct CommandSpec<A: 'static> {
    /// Synopsis: the name and arguments.
    pub usage: &'static str,
    /// The command's one-line description in help.
    pub short: &'static str,
    /// The command's full description in help. If empty, `short` is used.
    pub long: &'static str,
    /// Examples for the help text, if any.
    pub example: &'static str,
    /// Allowed values of the single argument. If empty, arguments are not checked.
    pub valid_args: &'static [&'static str],
    /// Group heading in the root's help, if any.
    pub group: &'static str,
    /// Flags that subcommands do not inherit.
    pub flags: &'static [FlagSpec],
    /// Flags that subcommands inherit.
    pub persistent: &'static [FlagSpec],
    /// Subcommands.
    pub children: &'static [CommandSpec<A>],
    /// Whether help and completion omit the command, which only older releases of etcd have.
    pub is_hidden: bool,
    /// Whether only Kvorum has the command. It yields abbreviations to etcd's commands, and its help always
    /// has the description.
    pub is_extension: bool,
    /// Whether to omit `[flags]` from the synopsis.
    pub hides_flags: bool,
    /// The action to run. Without one, the command prints its help.
    pub action: Option<A>,
}

impl<A> CommandSpec<A> {
    /// An empty command definition, which supplies the defaults in struct update syntax.
    pub const NONE: Self = Self {
        usage: "",
        short: "",
        long: "",
        example: "",
        valid_args: &[],
        group: "",
        flags: &[],
        persistent: &[],
        children: &[],
        is_hidden: false,
        is_extension: false,
        hides_flags: false,
        action: None,
    };

    /// A command without flags or subcommands.
    pub const fn leaf(usage: &'static str, short: &'static str, action: A) -> Self
    where
        A: Copy,
    {
        Self {
            usage,
            short,
            action: Some(action),
            ..Self::NONE
        }
    }

    /// The command's name, as typed on the command line.
    pub fn name(&self) -> &'static str {
        self.usage.split(' ').next().unwrap_or_default()
    }

    /// The subcommands that help and completion list.
    pub(crate) fn listed_children(&self) -> impl Iterator<Item = &'static Self> {
        self.children.iter().filter(|child| !child.is_hidden)
    }
}

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagType {
    /// A boolean flag: given alone, or with `=true` or `=false`.
    Bool,
    /// A UTF-8 string.
    Text,
    /// Arbitrary bytes, for keys and paths.
    Bytes,
    /// Like [`Self::Bytes`], but repeating the flag appends.
    RepeatedBytes,
    /// Comma-separated strings. Repeating the flag appends.
    List,
    /// A signed 64-bit integer.
    Int,
    /// An unsigned 64-bit integer.
    Uint,
    /// A duration like `5s`.
    Duration,
}

/// `--help`, which every command has.
pub const HELP: FlagSpec = FlagSpec::new("help", FlagType::Bool, "false", "").short('h');

/// The definition of a flag.
#[derive(Debug)]
pub struct FlagSpec {
    /// The flag's long name, without dashes.
    pub name: &'static str,
    /// The flag's one-letter shorthand, such as `h` for `-h`.
    pub short: Option<char>,
    /// The type of the flag's value.
    pub kind: FlagType,
    /// The flag's default value, as it would be typed on the command line.
    pub default: &'static str,
    /// The flag's help text.
    pub usage: &'static str,
    /// The value's name in help, with a leading space. If empty, the type's name is used.
    pub placeholder: &'static str,
    /// Values offered by shell completion.
    pub choices: &'static [&'static str],
    /// Whether the value may contain a password and must be kept out of messages.
    pub is_secret: bool,
    /// Whether help and completion omit the flag, which only older releases of etcd have.
    pub is_hidden: bool,
    /// What a second value does, unless the flag is a list.
    pub(crate) repetition: Repetition,
}

/// What happens if a flag for one value is given with two different ones.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Repetition {
    /// It is refused if only Kvorum has the command that defines it. Otherwise the last value wins.
    ByCommand,
    Refused,
    LastWins,
    /// It is refused unless the named flag is given too.
    RefusedWithout(&'static str),
}

impl FlagSpec {
    /// Creates a flag without a shorthand.
    pub const fn new(
        name: &'static str,
        kind: FlagType,
        default: &'static str,
        usage: &'static str,
    ) -> Self {
        Self {
            name,
            short: None,
            kind,
            default,
            usage,
            placeholder: "",
            choices: &[],
            is_secret: false,
            is_hidden: false,
            repetition: Repetition::ByCommand,
        }
    }

    /// A boolean flag that defaults to false.
    pub const fn switch(name: &'static str, usage: &'static str) -> Self {
        Self::new(name, FlagType::Bool, "false", usage)
    }

    /// A string flag.
    pub const fn text(name: &'static str, default: &'static str, usage: &'static str) -> Self {
        Self::new(name, FlagType::Text, default, usage)
    }

    /// A flag that takes a key or a path.
    pub const fn bytes(name: &'static str, default: &'static str, usage: &'static str) -> Self {
        Self::new(name, FlagType::Bytes, default, usage)
    }

    /// An integer flag.
    pub const fn int(name: &'static str, default: &'static str, usage: &'static str) -> Self {
        Self::new(name, FlagType::Int, default, usage)
    }

    /// A flag that takes a duration.
    pub const fn duration(name: &'static str, default: &'static str, usage: &'static str) -> Self {
        Self::new(name, FlagType::Duration, default, usage)
    }

    /// Creates a flag for an unsigned integer.
    pub const fn uint(name: &'static str, default: &'static str, usage: &'static str) -> Self {
        Self::new(name, FlagType::Uint, default, usage)
    }

    /// Creates a flag for a comma-separated list.
    pub const fn list(name: &'static str, default: &'static str, usage: &'static str) -> Self {
        Self::new(name, FlagType::List, default, usage)
    }

    /// Creates a boolean flag that is true by default.
    pub const fn switch_on(name: &'static str, usage: &'static str) -> Self {
        Self::new(name, FlagType::Bool, "true", usage)
    }

    pub(crate) fn has_shorthand(&self, letter: u8) -> bool {
        self.short == Some(char::from(letter))
    }

    /// Sets the one-letter shorthand.
    #[must_use]
    pub const fn short(mut self, short: char) -> Self {
        self.short = Some(short);
        self
    }

    /// Sets the values offered by shell completion.
    #[must_use]
    pub const fn choices(mut self, choices: &'static [&'static str]) -> Self {
        self.choices = choices;
        self
    }

    /// Keeps the value out of error messages.
    #[must_use]
    pub const fn secret(mut self) -> Self {
        self.is_secret = true;
        self
    }

    /// Omits the flag from help and completion.
    #[must_use]
    pub const fn hidden(mut self) -> Self {
        self.is_hidden = true;
        self
    }

    /// Marks a flag that etcd's command lacks, so that a second value cannot replace the first.
    #[must_use]
    pub const fn extension(mut self) -> Self {
        self.repetition = Repetition::Refused;
        self
    }

    /// Marks a flag of etcd in a command that etcd lacks, so that its last value wins as it does there.
    #[must_use]
    pub const fn like_etcd(mut self) -> Self {
        self.repetition = Repetition::LastWins;
        self
    }

    /// Lets a second value replace the first only if the flag `other` is given too.
    #[must_use]
    pub const fn replaceable_with(mut self, other: &'static str) -> Self {
        self.repetition = Repetition::RefusedWithout(other);
        self
    }

    /// Sets the value's name in help.
    #[must_use]
    pub const fn placeholder(mut self, word: &'static str) -> Self {
        self.placeholder = word;
        self
    }
}
