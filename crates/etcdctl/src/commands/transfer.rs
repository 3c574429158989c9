//! Command definitions for `export` and `import`, which etcd's tool does not have.

use kvorum_cli::{CommandSpec, FlagSpec};
use kvorum_etcdutl::{CHAIN, IDENTITY};

use super::revisions::{FROM_ENDPOINTS, MAX_TXN_OPS};
use super::selection::{AT, FOR_CREATE, FROM, KIND, NAMESPACE};
use super::{EtcdctlAction, KEYS};
use crate::run::transfer;

pub(super) const EXPORT: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "export <prefix>",
    short: "Prints the keys with a prefix as JSON lines or YAML",
    long: "\
Prints the keys with a prefix, all at one revision, as one JSON object per line:
{\"key\":\"/a\",\"value\":\"b\"}. Bytes that are not text are in \"key_base64\" or
\"value_base64\" instead. A key with a lease has \"leased\":true.

With -w yaml, it prints Kubernetes objects as kubectl does. `import` reads only
JSON lines; for `kubectl create -f`, add --for-create. With --namespace or
--kind, the prefix defaults to /registry.",
    example: "  etcdctl export /app/ > app.jsonl
  etcdctl export /app/ --from s3://backups/prod --at yesterday
  etcdctl export --namespace shop -w yaml --for-create --from snapshot.db",
    group: KEYS,
    flags: &[
        AT,
        CHAIN,
        FOR_CREATE,
        FROM,
        FROM_ENDPOINTS.hidden(),
        IDENTITY,
        KIND,
        NAMESPACE,
        FlagSpec::switch("prefix", "the argument is always a prefix").hidden(),
    ],
    is_extension: true,
    action: Some(|line| Box::pin(transfer::export(line))),
    ..CommandSpec::NONE
};

pub(super) const IMPORT: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "import [file]",
    short: "Writes the keys from an export",
    long: "\
Writes the keys in a file from `export`, or on standard input. It first checks
the input, and the server's permissions, request limit and quotas. Then it
writes in several transactions, so it is not atomic. It is safe to repeat.

A key that exists with another value is kept, and the exit code is then 1.",
    example: "  etcdctl import app.jsonl
  etcdctl import app.jsonl --prefix /app/ --dest-prefix /copy/",
    group: KEYS,
    flags: &[
        FlagSpec::bytes("dest-prefix", "", "put this in the place of --prefix"),
        FlagSpec::switch("drop-leases", "also write leased keys; they never expire"),
        MAX_TXN_OPS,
        FlagSpec::switch("overwrite", "replace the values of existing keys"),
        FlagSpec::bytes("prefix", "", "write only the keys with this prefix"),
    ],
    is_extension: true,
    action: Some(|line| Box::pin(transfer::import(line))),
    ..CommandSpec::NONE
};
