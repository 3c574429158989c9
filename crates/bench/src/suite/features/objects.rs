//! Makes objects as a Kubernetes API server stores them.
//!
//! The Pods of one application share their specification, as those of a Deployment do. UIDs, container IDs, addresses and
//! times are random, so the objects do not compress better than real ones merely for being generated.

use prost::encoding::{WireType, encode_key, encode_varint};

use crate::keys::XorshiftRng;

pub(super) const NAMESPACES: u64 = 10;
/// Objects of one application in each namespace.
const REPLICAS: u64 = 8;
const FIRST_SECOND: u64 = 1_800_000_000;

/// Builds a protobuf message, field by field.
#[derive(Default)]
struct Fields(Vec<u8>);

impl AsRef<[u8]> for Fields {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Fields {
    fn bytes(mut self, field: u32, value: impl AsRef<[u8]>) -> Self {
        encode_key(field, WireType::LengthDelimited, &mut self.0);
        encode_varint(value.as_ref().len() as u64, &mut self.0);
        self.0.extend_from_slice(value.as_ref());
        self
    }

    fn number(mut self, field: u32, value: u64) -> Self {
        encode_key(field, WireType::Varint, &mut self.0);
        encode_varint(value, &mut self.0);
        self
    }
}

fn one(field: u32, value: impl AsRef<[u8]>) -> Fields {
    Fields::default().bytes(field, value)
}

/// An entry of a map, or any other message that begins with two strings.
fn pair(first: impl AsRef<[u8]>, second: impl AsRef<[u8]>) -> Fields {
    one(1, first).bytes(2, second)
}

fn random_time(rng: &mut XorshiftRng) -> Fields {
    Fields::default().number(1, FIRST_SECOND + rng.next_below(1_000_000))
}

fn random_hex(rng: &mut XorshiftRng, digits: usize) -> String {
    (0..digits)
        .map(|_| char::from(b"0123456789abcdef"[rng.next_below(16) as usize]))
        .collect()
}

fn metadata(name: &str, rng: &mut XorshiftRng) -> Fields {
    let uid = [8, 4, 4, 4, 12]
        .map(|digits| random_hex(rng, digits))
        .join("-");
    one(1, name).bytes(5, uid).bytes(8, random_time(rng))
}

fn stored(kind: &str, object: Fields) -> Vec<u8> {
    [&b"k8s\0"[..], &pair(pair("v1", kind), object).0].concat()
}

pub(super) fn namespace(name: &str, is_terminating: bool) -> (Vec<u8>, Vec<u8>) {
    let rng = &mut XorshiftRng::new(name.bytes().map(u64::from).sum());
    let (metadata, phase) = match is_terminating {
        true => (
            metadata(name, rng).bytes(9, random_time(rng)),
            "Terminating",
        ),
        false => (metadata(name, rng), "Active"),
    };
    let object = pair(metadata, one(1, "kubernetes")).bytes(3, one(1, phase));
    (
        format!("/registry/namespaces/{name}").into(),
        stored("Namespace", object),
    )
}

pub(super) fn namespace_of(number: u64) -> u64 {
    number % NAMESPACES
}

/// The other objects, one in eight, are ConfigMaps.
pub(super) fn is_pod(number: u64) -> bool {
    !(number / NAMESPACES).is_multiple_of(REPLICAS)
}

/// Returns the key and value of an object, of about 1.6 KB. A Pod's image has the tag `release`.
pub(super) fn object(number: u64, release: u64) -> (Vec<u8>, Vec<u8>) {
    let team = format!("team-{}", namespace_of(number));
    let application = number / (NAMESPACES * REPLICAS) * NAMESPACES + namespace_of(number);
    let (shared, own) = (
        &mut XorshiftRng::new(!application),
        &mut XorshiftRng::new(number + 1),
    );
    let name = format!("app{application}-{}-{number:x}", random_hex(shared, 10));
    let settings = Vec::from_iter((0..8).map(|it| {
        (
            format!("SETTING_{it}_{}", random_hex(shared, 4)),
            random_hex(shared, 12),
        )
    }));
    let owned = settings.iter().map(|(name, _)| {
        format!(r#""k:{{\"name\":\"{name}\"}}":{{".":{{}},"f:name":{{}},"f:value":{{}}}}"#)
    });
    let owned = format!(
        r#"{{"f:spec":{{"f:containers":{{"k:{{\"name\":\"web\"}}":{{"f:env":{{{}}},"f:image":{{}}}}}}}}}}"#,
        Vec::from_iter(owned).join(",")
    );
    let manager = pair("kubectl-client-side-apply", "Update")
        .bytes(3, "v1")
        .bytes(4, random_time(own));
    let metadata = metadata(&name, own)
        .bytes(3, &team)
        .bytes(
            11,
            pair("app.kubernetes.io/name", format!("app{application}")),
        )
        .bytes(11, pair("app.kubernetes.io/part-of", &team))
        .bytes(17, manager.bytes(6, "FieldsV1").bytes(7, one(1, owned)));
    let add_settings = |fields, field| {
        settings
            .iter()
            .fold(fields, |fields: Fields, (name, value)| {
                fields.bytes(field, pair(name, value))
            })
    };
    if !is_pod(number) {
        let value = stored("ConfigMap", add_settings(one(1, metadata), 2));
        return (format!("/registry/configmaps/{team}/{name}").into(), value);
    }
    let repository = format!("registry.example.com/{team}/app{application}");
    let image = format!("{repository}:release-{release}");
    let spec = one(2, add_settings(pair("web", &image), 7))
        .bytes(3, "Always")
        .bytes(6, "ClusterFirst")
        .bytes(10, format!("node-{}", own.next_below(1000)))
        .bytes(19, "default-scheduler");
    let container = one(1, "web")
        .number(4, 1)
        .bytes(6, &image)
        .bytes(7, format!("{repository}@sha256:{}", random_hex(shared, 64)))
        .bytes(8, format!("containerd://{}", random_hex(own, 64)));
    let mut status = one(1, "Running");
    for condition in [
        "PodReadyToStartContainers",
        "Initialized",
        "Ready",
        "ContainersReady",
        "PodScheduled",
    ] {
        status = status.bytes(2, pair(condition, "True").bytes(4, random_time(own)));
    }
    for field in [5, 6] {
        let [high, low] = [(); 2].map(|()| own.next_below(256));
        status = status.bytes(field, format!("10.{field}.{high}.{low}"));
    }
    let value = stored(
        "Pod",
        pair(metadata, spec).bytes(3, status.bytes(8, container)),
    );
    (format!("/registry/pods/{team}/{name}").into(), value)
}
