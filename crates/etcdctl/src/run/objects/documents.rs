//! `-w yaml` and `--for-create` of `get` and `export`.

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, print_stderr, print_text};
use kvorum_client::KeyRange;
use kvorum_kubernetes::{Stored, decode};
use kvorum_proto::mvccpb::KeyValue;
use rayon::prelude::*;

use super::{ObjectFilter, Scope};
use crate::output::changes::count_keys;
use crate::output::columns::escape;
use crate::output::yaml::{SEPARATOR, write_pair, write_with_key};
use crate::output::{PAIRS_PER_THREAD_MIN, Printer};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Everything,
    Keys,
    /// Only objects, without the fields that the server sets. The user may have asked for `generated` ones by name.
    ForCreate {
        keeps_generated: bool,
    },
}

/// A stream of YAML documents on standard output.
pub(crate) struct Documents {
    content: Content,
    has_started: bool,
    /// The keys that `--for-create` has no use for.
    left_out: usize,
    /// The objects that could not be printed as such.
    unreadable: usize,
}

impl Documents {
    /// Returns `None` for another format. For `--for-create`, it puts the `scope` into the order of creation.
    pub(crate) fn from_flags(
        line: &ParsedArgs,
        printer: Printer,
        scope: &mut Scope,
    ) -> Result<Option<Self>, CommandError> {
        let is_keys_only = line.is_flag_set("keys-only") && line.bool_flag("keys-only");
        let content = match (line.bool_flag("for-create"), printer.is_yaml, is_keys_only) {
            (false, false, _) => return Ok(None),
            (false, true, false) => Content::Everything,
            (false, true, true) => Content::Keys,
            (true, true, false) => Content::ForCreate {
                keeps_generated: order_for_create(line, scope)?,
            },
            (true, ..) => {
                return refuse(
                    "--for-create needs -w yaml, and cannot be combined with --keys-only",
                );
            }
        };
        Ok(Some(Self {
            content,
            has_started: false,
            left_out: 0,
            unreadable: 0,
        }))
    }

    /// Returns the number of documents.
    pub(crate) fn print(&mut self, pairs: &[KeyValue]) -> usize {
        let content = self.content;
        let documents: Vec<_> = pairs
            .par_iter()
            .with_min_len(PAIRS_PER_THREAD_MIN)
            .map(|it| render(content, it))
            .collect();
        let (mut output, mut count) = (String::new(), 0);
        for (pair, document) in pairs.iter().zip(documents) {
            match document {
                Document::Text { yaml, is_readable } => {
                    if std::mem::replace(&mut self.has_started, true) {
                        output.push_str(SEPARATOR);
                    }
                    output.push_str(&yaml);
                    self.unreadable += usize::from(!is_readable);
                    count += 1;
                }
                Document::LeftOut => self.left_out += 1,
                Document::Unusable(problem) => {
                    self.unreadable += 1;
                    print_stderr(&format!(
                        "{} is {}",
                        escape(&pair.key),
                        escape(problem.as_bytes())
                    ));
                }
            }
        }
        print_text(&output);
        count
    }

    /// Fails if an object is missing from the output, so that no script takes it for complete.
    pub(crate) fn finish(self) -> Result<(), CommandError> {
        if self.left_out > 0 {
            print_stderr(&format!(
                "Left out {}: what Kubernetes makes itself unless you name it, and what is no object.",
                count_keys(self.left_out)
            ));
        }
        match self.unreadable {
            0 => Ok(()),
            count => Err(CommandError::error(format!(
                "{} could not be decoded; all others were printed",
                count_keys(count)
            ))),
        }
    }
}

/// What becomes of one pair.
enum Document {
    Text {
        yaml: String,
        is_readable: bool,
    },
    /// `--for-create` has no use for it.
    LeftOut,
    /// `--for-create` would need it, but for this reason.
    Unusable(String),
}

fn render(content: Content, pair: &KeyValue) -> Document {
    // YAML is longer than protobuf, and this avoids most reallocations.
    let mut yaml = String::with_capacity(3 * pair.value.len());
    if content == Content::Keys {
        write_with_key(&mut yaml, pair, []);
        return Document::Text {
            yaml,
            is_readable: true,
        };
    }
    let mut stored = decode(&pair.value, pair.mod_revision);
    if let Content::ForCreate { keeps_generated } = content {
        match &mut stored {
            Ok(Stored::Object(object)) if keeps_generated || !object.is_generated() => {
                object.remove_server_fields();
            }
            Ok(Stored::Object(_) | Stored::Other) => return Document::LeftOut,
            Ok(Stored::Encrypted(encryption)) => return Document::Unusable(encryption.to_string()),
            Err(error) => return Document::Unusable(format!("unreadable: {error}")),
        }
    }
    write_pair(&mut yaml, pair, &stored);
    Document::Text {
        yaml,
        is_readable: stored.is_ok(),
    }
}

/// Returns whether the user has named the objects, by their key or name.
fn order_for_create(line: &ParsedArgs, scope: &mut Scope) -> Result<bool, CommandError> {
    let mut filter = match (&*scope, line.arguments.as_slice()) {
        (Scope::Objects(filter), _) => filter.clone(),
        (Scope::Range(range), [prefix]) if *range == KeyRange::prefix(prefix.clone()) => {
            ObjectFilter::new(prefix, &[], &[])?
        }
        (Scope::Range(range), _) => return Ok(range.range_end.is_empty()),
    };
    filter.0.put_prerequisites_first();
    let is_named = filter.0.has_name();
    *scope = Scope::Objects(filter);
    Ok(is_named)
}
