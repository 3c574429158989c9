//! Reads what a Kubernetes API server stores in etcd. It knows nothing of a server or a client, and does no I/O.
//!
//! - [`decode`] turns a stored value into the [`Object`] that `kubectl` shows, and [`write_yaml`] prints it.
//! - [`compare`], [`what_happened`] and [`manager_of`] explain a write.
//! - A [`Selection`] chooses keys by namespace, kind and name.
//! - [`undo`] plans the return of a deleted namespace or definition.
//!
//! ```
//! use kvorum_kubernetes::{Stored, decode, write_yaml};
//!
//! let value = b"k8s\0\n\t\n\x02v1\x12\x03Pod\x12\x07\n\x05\n\x03web";
//! let Stored::Object(pod) = decode(value, 7)? else { panic!("this is an object") };
//! let mut yaml = String::new();
//! write_yaml(&mut yaml, pod.tree());
//! assert_eq!(yaml, "apiVersion: v1\nkind: Pod\nmetadata:\n  name: web\n  resourceVersion: \"7\"\n");
//! # Ok::<(), kvorum_kubernetes::DecodeError>(())
//! ```

mod cbor;
mod changes;
mod describe;
mod error;
mod json;
mod keys;
mod object;
mod protobuf;
mod recreate;
mod resources;
mod selection;
mod served;
mod table;
#[cfg(test)]
mod tests;
pub mod undo;
mod value;
mod wire;
mod yaml;

pub use changes::{Event, FieldChange, Secrets, compare, manager_of, what_happened};
pub use describe::describe;
pub use error::{DecodeError, NESTING_MAX};
pub use keys::{Location, Root, resource_name};
pub use object::{Encryption, Object, Stored, decode, decode_as_stored, decode_outline};
pub use selection::{Selection, SelectionError};
pub use value::{Field, Value};
pub use yaml::write_yaml;
