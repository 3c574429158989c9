//! `-w yaml` and `--for-create` of `get` and `export`.

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, print_stderr, print_text};
use kvorum_client::KeyRange;
use kvorum_kubernetes::{Stored, decode};
use kvorum_proto::mvccpb::KeyValue;

use super::{ObjectFilter, Scope};
use crate::output::Printer;
use crate::output::changes::count_keys;
use crate::output::columns::escape;
use crate::output::yaml::{SEPARATOR, write_pair, write_with_key};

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
        let (mut output, mut count) = (String::new(), 0);
        for pair in pairs {
            let start = output.len();
            if self.has_started {
                output.push_str(SEPARATOR);
            }
            match self.write(&mut output, pair) {
                true => (self.has_started, count) = (true, count + 1),
                false => output.truncate(start),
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

    /// Returns whether the pair has a document.
    fn write(&mut self, output: &mut String, pair: &KeyValue) -> bool {
        let mut stored = decode(&pair.value, pair.mod_revision);
        match (self.content, &mut stored) {
            (Content::Keys, _) => {
                write_with_key(output, pair, []);
                return true;
            }
            (Content::Everything, _) => self.unreadable += usize::from(stored.is_err()),
            (Content::ForCreate { keeps_generated }, Ok(Stored::Object(object)))
                if keeps_generated || !object.is_generated() =>
            {
                object.remove_server_fields();
            }
            (_, Ok(Stored::Object(_) | Stored::Other)) => {
                self.left_out += 1;
                return false;
            }
            (_, Ok(Stored::Encrypted(encryption))) => {
                return self.skip(pair, &encryption.to_string());
            }
            (_, Err(error)) => return self.skip(pair, &format!("unreadable: {error}")),
        }
        write_pair(output, pair, &stored);
        true
    }

    fn skip(&mut self, pair: &KeyValue, problem: &str) -> bool {
        self.unreadable += 1;
        print_stderr(&format!(
            "{} is {}",
            escape(&pair.key),
            escape(problem.as_bytes())
        ));
        false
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
