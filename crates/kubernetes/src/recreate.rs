//! Turns a stored object into one that `kubectl create` takes, in the same cluster or in another.

use crate::object::Object;
use crate::protobuf::UNKNOWN_FIELD;
use crate::resources::{DEFINITIONS_FOLDER, NAMESPACES_FOLDER};
use crate::value::Value;

/// The API server refuses an object whose namespace or definition is missing, and a Pod whose account or class is.
pub(crate) const PREREQUISITE_FOLDERS: [&str; 5] = [
    NAMESPACES_FOLDER,
    DEFINITIONS_FOLDER,
    "priorityclasses",
    "runtimeclasses",
    "serviceaccounts",
];

/// A new object has another UID, so the garbage collector would delete any object that kept its `ownerReferences`.
const SERVER_METADATA: [&str; 9] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "managedFields",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
];

/// With these, controllers would take a new object for one that they have already bound or filled.
const SERVER_ANNOTATIONS: [&str; 4] = [
    "deployment.kubernetes.io/revision",
    "kubernetes.io/service-account.uid",
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
];

const JOB_UID_LABELS: [&str; 2] = ["batch.kubernetes.io/controller-uid", "controller-uid"];

impl Object<'_> {
    /// Whether Kubernetes makes such an object itself, so that creating it would fail or leave a duplicate.
    ///
    /// A Secret or a claim that an operator owns is not among them: its contents would be lost.
    pub fn is_generated(&self) -> bool {
        let name = self.text(&["metadata", "name"]);
        match self.group_and_kind() {
            ("", "Event" | "RangeAllocation") | ("networking.k8s.io", "IPAddress") => true,
            ("", "Pod")
            | ("apps", "ReplicaSet" | "ControllerRevision")
            | ("batch", "Job")
            | ("discovery.k8s.io", "EndpointSlice") => self.has_controller(),
            // The leases of the API servers are Endpoints without a name.
            ("", "Endpoints") => {
                let label = ["metadata", "labels", "endpoints.kubernetes.io/managed-by"];
                name.is_empty() || self.get(&label).is_some()
            }
            ("", "ConfigMap") => name == "kube-root-ca.crt",
            // One with more than its type and metadata was changed by a user.
            ("", "ServiceAccount") => {
                name == "default"
                    && self.0.as_map().is_some_and(|fields| fields.len() <= 3)
                    && self.get(&["metadata", "annotations"]).is_none()
            }
            _ => false,
        }
    }

    /// Removes the fields that the API server and the controllers have set.
    pub fn remove_server_fields(&mut self) {
        match self.group_and_kind() {
            ("", "Service") => self.remove_allocations(),
            ("", "Pod") => {
                self.remove_unless_chosen(&["nodeName"]);
                self.0.remove(&["spec"], &["ephemeralContainers"]);
            }
            ("", "PersistentVolume") => {
                self.0
                    .remove(&["spec", "claimRef"], &["resourceVersion", "uid"]);
            }
            ("batch", "Job")
                if self.get(&["spec", "manualSelector"]) != Some(&Value::Bool(true)) =>
            {
                self.0.remove(&["spec"], &["selector"]);
                self.0.remove(&["metadata", "labels"], &JOB_UID_LABELS);
                self.0
                    .remove(&["spec", "template", "metadata", "labels"], &JOB_UID_LABELS);
            }
            _ => {}
        }
        self.0.remove(&[], &["status"]);
        self.0.remove(&["metadata"], &SERVER_METADATA);
        self.0
            .remove(&["metadata", "annotations"], &SERVER_ANNOTATIONS);
        remove_empty_unknown_fields(&mut self.0);
    }

    fn has_controller(&self) -> bool {
        let owners = self.get(&["metadata", "ownerReferences"]);
        let mut owners = owners.and_then(Value::as_list).into_iter().flatten();
        owners.any(|it| it.get(&["controller"]) == Some(&Value::Bool(true)))
    }

    /// An address or port that the API server has allocated may be taken by now, or outside another cluster's range.
    fn remove_allocations(&mut self) {
        if self.text(&["spec", "clusterIP"]) != "None" {
            self.remove_unless_chosen(&["clusterIP", "clusterIPs"]);
        }
        self.remove_unless_chosen(&["healthCheckNodePort"]);
        if !self.has_manager_of("nodePort")
            && let Some(Value::List(ports)) = self.0.get_mut(&["spec", "ports"])
        {
            for port in ports {
                port.remove(&[], &["nodePort"]);
            }
        }
    }

    fn remove_unless_chosen(&mut self, names: &[&str]) {
        if !names.iter().any(|name| self.has_manager_of(name)) {
            self.0.remove(&["spec"], names);
        }
    }

    /// Whether a client has set a field with this name. No manager owns what the API server fills in.
    fn has_manager_of(&self, name: &str) -> bool {
        let managed = self.get(&["metadata", "managedFields"]);
        managed.is_some_and(|it| it.to_string().contains(&format!("\"f:{name}\"")))
    }
}

/// An older API server stores its retired fields even if they are empty, and `kubectl create` refuses unknown ones.
fn remove_empty_unknown_fields(value: &mut Value<'_>) {
    match value {
        Value::Map(fields) => fields.retain_mut(|(name, inner)| {
            remove_empty_unknown_fields(inner);
            !(name.starts_with(UNKNOWN_FIELD) && inner.is_empty())
        }),
        Value::List(items) => items.iter_mut().for_each(remove_empty_unknown_fields),
        _ => {}
    }
}
