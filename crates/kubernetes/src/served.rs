//! What a current API server changes when it reads an object that it has stored itself.
//!
//! Source: Kubernetes v1.34, the conversions and defaults of `apiextensions/v1`, `apps/v1` and `core/v1`.

use crate::object::Object;
use crate::value::Value;

/// The fields that a stored definition has once if all its versions agree, with their names in a version.
const SHARED_FIELDS: [(&str, &str); 4] = [
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
    ("subresources", "subresources"),
    ("validation", "schema"),
];

impl Object<'_> {
    pub(crate) fn convert_to_served(&mut self) {
        match (self.text(&["apiVersion"]), self.text(&["kind"])) {
            // This version is still the stored one, although no API server has taken it since 1.22.
            ("apiextensions.k8s.io/v1beta1", "CustomResourceDefinition") => {
                self.0
                    .insert("apiVersion", "apiextensions.k8s.io/v1".into());
                if let Some(spec) = self.0.get_mut(&["spec"]) {
                    convert_definition(spec);
                }
            }
            ("apiregistration.k8s.io/v1beta1", "APIService") => {
                self.0
                    .insert("apiVersion", "apiregistration.k8s.io/v1".into());
            }
            ("apps/v1", "StatefulSet") => {
                for claim in items_of(&mut self.0, &["spec", "volumeClaimTemplates"]) {
                    claim.insert("apiVersion", "v1".into());
                    claim.insert("kind", "PersistentVolumeClaim".into());
                }
            }
            ("v1", "PersistentVolume" | "PersistentVolumeClaim")
                if self.get(&["status", "phase"]).is_none() =>
            {
                if let Some(status) = self.0.get_mut(&["status"]) {
                    status.insert("phase", "Pending".into());
                }
            }
            _ => {}
        }
    }
}

fn convert_definition(spec: &mut Value<'_>) {
    spec.take("version");
    if let Some(Value::Bool(true)) = spec.take("preserveUnknownFields") {
        spec.insert("preserveUnknownFields", Value::Bool(true));
    }
    let shared = SHARED_FIELDS.map(|(stored, served)| (served, spec.take(stored)));
    for version in items_of(spec, &["versions"]) {
        for (name, value) in &shared {
            if let Some(value) = value {
                version.insert(name, value.clone());
            }
        }
        for column in items_of(version, &["additionalPrinterColumns"]) {
            if let Some(path) = column.take("JSONPath") {
                column.insert("jsonPath", path);
            }
        }
    }
    if let Some(conversion) = spec.get_mut(&["conversion"]) {
        let names = [
            ("webhookClientConfig", "clientConfig"),
            ("conversionReviewVersions", "conversionReviewVersions"),
        ];
        let webhook = names.map(|(stored, served)| Some((served.into(), conversion.take(stored)?)));
        let webhook = Vec::from_iter(webhook.into_iter().flatten());
        if !webhook.is_empty() {
            conversion.insert("webhook", Value::map(webhook));
        }
    }
}

fn items_of<'v, 'a>(value: &'v mut Value<'a>, path: &[&str]) -> &'v mut [Value<'a>] {
    match value.get_mut(path) {
        Some(Value::List(items)) => items,
        _ => &mut [],
    }
}
