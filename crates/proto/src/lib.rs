//! etcd's protobuf types for clients, peers and files.
//!
//! `cargo xtask codegen` generates one module per protobuf package from `proto/*.proto`. [`ids`] has newtypes
//! for IDs and indexes. [`address`], [`comment`] and [`list`] parse user input consistently for the server, the client
//! library and the tools.

pub mod address;
pub mod comment;
mod field_buffer;
pub mod folders;
pub mod grpc;
pub mod ids;
pub mod list;
mod prefix;
#[doc(hidden)]
pub mod progress;
mod requests;
mod retention;
mod varint;

pub use field_buffer::FieldBuffer;
pub use prefix::prefix_end;
pub use retention::Retention;
pub use varint::split_varint;

macro_rules! package {
    ($(#[$doc:meta])* $name:ident, $file:literal) => {
        $(#[$doc])*
        #[allow(missing_docs, unused_qualifications, clippy::all)]
        pub mod $name {
            include!(concat!("generated/", $file, ".rs"));
        }
    };
}

package!(
    /// Protobuf types for users, roles and permissions.
    authpb,
    "authpb"
);
package!(
    /// Protobuf types for the client API and the requests inside log entries.
    etcdserverpb,
    "etcdserverpb"
);
package!(
    /// Protobuf types of Kvorum's own Insight service.
    kvorumpb,
    "kvorumpb"
);
package!(
    /// Protobuf types for leases as etcd stores them.
    leasepb,
    "leasepb"
);
package!(
    /// Protobuf types for membership changes inside normal log entries.
    membershippb,
    "membershippb"
);
package!(
    /// Protobuf types for key-value pairs and watch events.
    mvccpb,
    "mvccpb"
);
package!(
    /// Protobuf types for Raft's state on disk and its messages between members.
    raftpb,
    "raftpb"
);
package!(
    /// The envelope of a raft snapshot file.
    snappb,
    "snappb"
);
package!(
    /// Protobuf types of the election service.
    v3electionpb,
    "v3electionpb"
);
package!(
    /// Protobuf types of the lock service.
    v3lockpb,
    "v3lockpb"
);
package!(
    /// Records of the write-ahead log.
    walpb,
    "walpb"
);
package!(
    /// The health service of gRPC.
    health,
    "grpc.health.v1"
);
