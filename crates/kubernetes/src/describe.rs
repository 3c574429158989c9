//! The text that stands for a stored value where a person compares or skims it.

use crate::changes::Secrets;
use crate::error::DecodeError;
use crate::object::Stored;
use crate::yaml::write_yaml;

/// An object becomes YAML without bookkeeping, and an encrypted or damaged value one line that says so. The text has no
/// final line break. Returns `None` for a value that has nothing to do with Kubernetes.
pub fn describe(stored: Result<Stored<'_>, DecodeError>, secrets: Secrets) -> Option<String> {
    match stored {
        Ok(Stored::Object(mut object)) => {
            object.remove_bookkeeping();
            if secrets == Secrets::Hidden {
                object.hide_secret_values("(hidden)");
            }
            let mut yaml = String::new();
            write_yaml(&mut yaml, object.tree());
            yaml.pop();
            Some(yaml)
        }
        Ok(Stored::Encrypted(encryption)) => Some(encryption.to_string()),
        Ok(Stored::Other) => None,
        Err(error) => Some(error.to_string()),
    }
}
