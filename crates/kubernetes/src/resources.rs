//! The built-in resources that an API server stores. The Go types do not tell their names, scope or folder.

/// A built-in resource.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Resource {
    pub(crate) group: &'static str,
    pub(crate) kind: &'static str,
    pub(crate) plural: &'static str,
    pub(crate) short_names: &'static [&'static str],
    pub(crate) is_namespaced: bool,
    /// The folder of its keys below the root.
    pub(crate) folder: &'static str,
}

const fn namespaced(
    group: &'static str,
    kind: &'static str,
    plural: &'static str,
    short_names: &'static [&'static str],
) -> Resource {
    Resource {
        group,
        kind,
        plural,
        short_names,
        is_namespaced: true,
        folder: plural,
    }
}

const fn cluster(
    group: &'static str,
    kind: &'static str,
    plural: &'static str,
    short_names: &'static [&'static str],
) -> Resource {
    Resource {
        is_namespaced: false,
        ..namespaced(group, kind, plural, short_names)
    }
}

impl Resource {
    const fn stored_in(self, folder: &'static str) -> Self {
        Self { folder, ..self }
    }
}

/// The folder of the Namespace objects.
pub(crate) const NAMESPACES_FOLDER: &str = "namespaces";

/// The folder of the definitions of custom resources. Each is named `PLURAL.GROUP`.
pub(crate) const DEFINITIONS_FOLDER: &str = "apiextensions.k8s.io/customresourcedefinitions";

const ADMISSION: &str = "admissionregistration.k8s.io";
const FLOW_CONTROL: &str = "flowcontrol.apiserver.k8s.io";
const NETWORKING: &str = "networking.k8s.io";
const RBAC: &str = "rbac.authorization.k8s.io";
const DEVICES: &str = "resource.k8s.io";
const STORAGE: &str = "storage.k8s.io";

/// A resource that is missing here is still found by its plural. It only lacks its short names, and takes longer to
/// select by namespace. Source: `kubectl api-resources` of 1.34, and the keys that its API server writes.
#[rustfmt::skip]
pub(crate) const RESOURCES: &[Resource] = &[
    namespaced("", "ConfigMap", "configmaps", &["cm"]),
    namespaced("", "Endpoints", "endpoints", &["ep"]).stored_in("services/endpoints"),
    namespaced("", "Event", "events", &["ev"]),
    namespaced("", "LimitRange", "limitranges", &["limits"]),
    cluster("", "Namespace", NAMESPACES_FOLDER, &["ns"]),
    cluster("", "Node", "nodes", &["no"]).stored_in("minions"),
    namespaced("", "PersistentVolumeClaim", "persistentvolumeclaims", &["pvc"]),
    cluster("", "PersistentVolume", "persistentvolumes", &["pv"]),
    namespaced("", "Pod", "pods", &["po"]),
    namespaced("", "PodTemplate", "podtemplates", &[]),
    namespaced("", "ReplicationController", "replicationcontrollers", &["rc"]).stored_in("controllers"),
    namespaced("", "ResourceQuota", "resourcequotas", &["quota"]),
    namespaced("", "Secret", "secrets", &[]),
    namespaced("", "ServiceAccount", "serviceaccounts", &["sa"]),
    namespaced("", "Service", "services", &["svc"]).stored_in("services/specs"),
    cluster(ADMISSION, "MutatingAdmissionPolicy", "mutatingadmissionpolicies", &[]),
    cluster(ADMISSION, "MutatingAdmissionPolicyBinding", "mutatingadmissionpolicybindings", &[]),
    cluster(ADMISSION, "MutatingWebhookConfiguration", "mutatingwebhookconfigurations", &[]),
    cluster(ADMISSION, "ValidatingAdmissionPolicy", "validatingadmissionpolicies", &[]),
    cluster(ADMISSION, "ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings", &[]),
    cluster(ADMISSION, "ValidatingWebhookConfiguration", "validatingwebhookconfigurations", &[]),
    cluster("apiextensions.k8s.io", "CustomResourceDefinition", "customresourcedefinitions", &["crd", "crds"]).stored_in(DEFINITIONS_FOLDER),
    cluster("apiregistration.k8s.io", "APIService", "apiservices", &[]).stored_in("apiregistration.k8s.io/apiservices"),
    namespaced("apps", "ControllerRevision", "controllerrevisions", &[]),
    namespaced("apps", "DaemonSet", "daemonsets", &["ds"]),
    namespaced("apps", "Deployment", "deployments", &["deploy"]),
    namespaced("apps", "ReplicaSet", "replicasets", &["rs"]),
    namespaced("apps", "StatefulSet", "statefulsets", &["sts"]),
    namespaced("autoscaling", "HorizontalPodAutoscaler", "horizontalpodautoscalers", &["hpa"]),
    namespaced("batch", "CronJob", "cronjobs", &["cj"]),
    namespaced("batch", "Job", "jobs", &[]),
    cluster("certificates.k8s.io", "CertificateSigningRequest", "certificatesigningrequests", &["csr"]),
    namespaced("coordination.k8s.io", "Lease", "leases", &[]),
    namespaced("discovery.k8s.io", "EndpointSlice", "endpointslices", &[]),
    cluster(FLOW_CONTROL, "FlowSchema", "flowschemas", &[]),
    cluster(FLOW_CONTROL, "PriorityLevelConfiguration", "prioritylevelconfigurations", &[]),
    cluster(NETWORKING, "IngressClass", "ingressclasses", &[]),
    namespaced(NETWORKING, "Ingress", "ingresses", &["ing"]).stored_in("ingress"),
    cluster(NETWORKING, "IPAddress", "ipaddresses", &["ip"]),
    namespaced(NETWORKING, "NetworkPolicy", "networkpolicies", &["netpol"]),
    cluster(NETWORKING, "ServiceCIDR", "servicecidrs", &[]),
    cluster("node.k8s.io", "RuntimeClass", "runtimeclasses", &[]),
    namespaced("policy", "PodDisruptionBudget", "poddisruptionbudgets", &["pdb"]),
    cluster(RBAC, "ClusterRoleBinding", "clusterrolebindings", &[]),
    cluster(RBAC, "ClusterRole", "clusterroles", &[]),
    namespaced(RBAC, "RoleBinding", "rolebindings", &[]),
    namespaced(RBAC, "Role", "roles", &[]),
    cluster(DEVICES, "DeviceClass", "deviceclasses", &[]),
    namespaced(DEVICES, "ResourceClaim", "resourceclaims", &[]),
    namespaced(DEVICES, "ResourceClaimTemplate", "resourceclaimtemplates", &[]),
    cluster(DEVICES, "ResourceSlice", "resourceslices", &[]),
    cluster("scheduling.k8s.io", "PriorityClass", "priorityclasses", &["pc"]),
    cluster(STORAGE, "CSIDriver", "csidrivers", &[]),
    cluster(STORAGE, "CSINode", "csinodes", &[]),
    namespaced(STORAGE, "CSIStorageCapacity", "csistoragecapacities", &[]),
    cluster(STORAGE, "StorageClass", "storageclasses", &["sc"]),
    cluster(STORAGE, "VolumeAttachment", "volumeattachments", &[]),
    cluster(STORAGE, "VolumeAttributesClass", "volumeattributesclasses", &["vac"]),
];
