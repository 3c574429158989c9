//! The values of `--write-out`.

use crate::{CommandError, ParsedArgs};

/// How a tool prints its results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputFormat {
    /// Text for people.
    Simple,
    /// One field per line.
    Fields,
    /// One line of JSON.
    Json,
    /// The encoded response.
    Protobuf,
    /// A table with a frame.
    Table,
}

impl OutputFormat {
    /// Reads `--write-out`.
    ///
    /// # Errors
    /// There is no such format.
    pub fn from_flag(line: &ParsedArgs) -> Result<Self, CommandError> {
        match line.string_flag("write-out").as_str() {
            "simple" => Ok(Self::Simple),
            "fields" => Ok(Self::Fields),
            "json" => Ok(Self::Json),
            "protobuf" => Ok(Self::Protobuf),
            "table" => Ok(Self::Table),
            _ => Err(CommandError::bad_feature("unsupported output format")),
        }
    }
}
