//! What an undo needs to know of a stored value.

use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use crate::object::{Object, Stored, decode_as_stored, decode_outline};
use crate::value::Value;

/// Tells an object from another one with the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Identity {
    Uid(String),
    /// The hash of a value that is encrypted or damaged. Nothing else is known of it.
    Opaque(u64),
}

/// What Kubernetes does if the object is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Durability {
    /// Nothing.
    Lasting,
    /// It makes one with the same name, which serves as well.
    Replaceable,
    /// The object describes processes that have ended, so only a new one is right.
    Transient,
}

/// Only one Service of a cluster may have it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Address {
    Ip(String),
    NodePort(i64),
}

#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(super) identity: Identity,
    /// Its `creationTimestamp`, which is in UTC and so sorts as text.
    pub(super) created_at: String,
    pub(super) is_terminating: bool,
    pub(super) durability: Durability,
    /// The UIDs of the owners, in order.
    pub(super) owners: Vec<String>,
    /// The UID of the claim that a PersistentVolume is bound to.
    pub(super) claim: Option<String>,
    pub(super) addresses: Vec<Address>,
    pub(super) has_load_balancer: bool,
}

/// Whether a value is an object whose deletion has begun. Kubernetes would finish that if it were restored.
pub fn is_terminating(value: &[u8]) -> bool {
    matches!(decode_outline(value), Ok(Stored::Object(object)) if object.is_terminating())
}

impl Facts {
    pub(super) fn of(value: &[u8]) -> Self {
        let stored = match decode_outline(value) {
            Ok(Stored::Object(outline)) if !has_facts_in_metadata(&outline) => {
                decode_as_stored(value, 0)
            }
            stored => stored,
        };
        match stored {
            Ok(Stored::Object(object)) => Self::of_object(&object),
            _ => {
                let mut hasher = DefaultHasher::new();
                value.hash(&mut hasher);
                Self::new(Identity::Opaque(hasher.finish()))
            }
        }
    }

    pub(super) fn uid(&self) -> Option<&str> {
        match &self.identity {
            Identity::Uid(uid) => Some(uid),
            Identity::Opaque(_) => None,
        }
    }

    pub(super) fn is_opaque(&self) -> bool {
        self.uid().is_none()
    }

    fn new(identity: Identity) -> Self {
        Self {
            identity,
            created_at: String::new(),
            is_terminating: false,
            durability: Durability::Lasting,
            owners: Vec::new(),
            claim: None,
            addresses: Vec::new(),
            has_load_balancer: false,
        }
    }

    fn of_object(object: &Object<'_>) -> Self {
        let owners = items(object, &["metadata", "ownerReferences"]).iter();
        let owners = owners.filter_map(|it| it.get(&["uid"])?.as_str());
        let mut facts = Self {
            created_at: object.text(&["metadata", "creationTimestamp"]).to_owned(),
            is_terminating: object.is_terminating(),
            durability: durability_of(object),
            owners: owners.map(str::to_owned).collect(),
            ..Self::new(Identity::Uid(object.text(&["metadata", "uid"]).to_owned()))
        };
        facts.owners.sort();
        match object.group_and_kind() {
            ("", "PersistentVolume") => {
                let claim = object.text(&["spec", "claimRef", "uid"]);
                facts.claim = Some(claim.to_owned()).filter(|it| !it.is_empty());
            }
            ("", "Service") => {
                facts.addresses = addresses_of(object);
                facts.has_load_balancer = object.text(&["spec", "type"]) == "LoadBalancer";
            }
            _ => {}
        }
        facts
    }
}

impl fmt::Display for Address {
    fn fmt(&self, output: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => write!(output, "cluster IP {address}"),
            Self::NodePort(port) => write!(output, "node port {port}"),
        }
    }
}

/// For these kinds, which hold most of a cluster's bytes, [`Facts::of_object`] reads nothing but the metadata.
fn has_facts_in_metadata(object: &Object<'_>) -> bool {
    matches!(
        object.group_and_kind(),
        ("", "Pod" | "ConfigMap" | "Secret" | "Node") | ("apps" | "batch", _)
    )
}

/// The kubelet has ended the containers of a deleted Pod, and its address may be another Pod's by now. So the Pods of a
/// controller and the lists of their addresses are made anew.
fn durability_of(object: &Object<'_>) -> Durability {
    // Before 1.33, the controller of Endpoints left only this mark.
    let stamp = [
        "metadata",
        "annotations",
        "endpoints.kubernetes.io/last-change-trigger-time",
    ];
    match (object.group_and_kind(), object.is_generated()) {
        (("", "Pod" | "Endpoints" | "Event") | ("discovery.k8s.io", "EndpointSlice"), true) => {
            Durability::Transient
        }
        (("", "Endpoints"), false) if object.get(&stamp).is_some() => Durability::Transient,
        (("coordination.k8s.io", "Lease"), _) | (_, true) => Durability::Replaceable,
        (_, false) => Durability::Lasting,
    }
}

fn addresses_of(service: &Object<'_>) -> Vec<Address> {
    let ips = items(service, &["spec", "clusterIPs"]).iter();
    let ips = ips
        .chain(service.get(&["spec", "clusterIP"]))
        .filter_map(Value::as_str);
    let ports = items(service, &["spec", "ports"]).iter();
    let ports = ports.filter_map(|it| it.get(&["nodePort"]));
    let ports = ports.chain(service.get(&["spec", "healthCheckNodePort"]));

    let ips = ips
        .filter(|it| !matches!(*it, "" | "None"))
        .map(|it| Address::Ip(it.to_owned()));
    let ports = ports.filter_map(|port| match port {
        Value::Int(port @ 1..) => Some(Address::NodePort(*port)),
        _ => None,
    });
    let mut addresses = Vec::new();
    for address in ips.chain(ports) {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

fn items<'a>(object: &'a Object<'_>, path: &[&str]) -> &'a [Value<'a>] {
    object
        .get(path)
        .and_then(Value::as_list)
        .unwrap_or_default()
}
