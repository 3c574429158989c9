//! Code shared by `etcdctl` and `etcdutl`, so that their help, output and errors match etcd's tools.
//!
//! A [`ToolSpec`] defines all commands and flags. Help, parsing and completion are derived from it.
//!
//! - [`command`]: command and flag definitions.
//! - [`mod@line`]: command line parsing, compatible with cobra and pflag.
//! - [`usage`]: help texts.
//! - [`input`]: arguments, environment variables and paths as bytes.
//! - [`words`], [`time`]: commands on stdin, and times in arguments.
//! - [`environment_file`]: the settings files of systemd.
//! - [`completion`]: shell completion.
//! - [`failure`]: exit codes and error output.
//! - [`process`]: stop signals, SIGPIPE and SIGXFSZ.
//! - [`progress`]: progress bars.
//! - [`json`], [`frame`]: JSON and table output.
//! - [`go`]: Go-compatible numbers, durations and quoting.
//!
//! This crate opens no sockets, and no files outside `/proc`. It only writes to stdout and stderr.

pub mod command;
pub mod completion;
pub mod environment_file;
pub mod failure;
mod format;
pub mod frame;
pub mod go;
pub mod input;
pub mod json;
pub mod line;
mod print;
pub mod process;
pub mod progress;
pub mod time;
pub mod usage;
pub mod words;

pub use command::{CommandSpec, FlagSpec, FlagType, ToolSpec};
pub use failure::{CommandError, print_stderr};
pub use format::OutputFormat;
pub use line::ParsedArgs;
pub use print::{exit_after_failed_write, print_bytes, print_text, set_failed_write_code};
