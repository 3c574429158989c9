//! etcd's protobuf types for clients, peers and files.
//!
//! `cargo xtask codegen` generates one module per protobuf package from `proto/*.proto`. [`ids`] has newtypes
//! for IDs and indexes. [`address`] and [`list`] parse user input consistently for the server, the client
//! library and the tools.

pub mod address;
pub mod ids;
pub mod list;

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
    /// Users, roles and permissions.
    authpb, "authpb"
);
package!(
    /// The client API and the requests inside log entries.
    etcdserverpb, "etcdserverpb"
);
package!(
    /// Leases as stored.
    leasepb, "leasepb"
);
package!(
    /// Membership changes inside normal log entries.
    membershippb, "membershippb"
);
package!(
    /// Key-value pairs and events.
    mvccpb, "mvccpb"
);
package!(
    /// Raft on disk and between members.
    raftpb, "raftpb"
);
package!(
    /// The envelope of a raft snapshot file.
    snappb, "snappb"
);
package!(
    /// The election service.
    v3electionpb, "v3electionpb"
);
package!(
    /// The lock service.
    v3lockpb, "v3lockpb"
);
package!(
    /// Records of the write-ahead log.
    walpb, "walpb"
);
package!(
    /// The health service of gRPC.
    health, "grpc.health.v1"
);
