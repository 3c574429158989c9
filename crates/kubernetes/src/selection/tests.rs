use super::{Selection, SelectionError};
use crate::{Stored, decode};

const DEFINITIONS: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions";

const KEYS: [&str; 17] = [
    "/registry-two/pods/shop/web",
    "/registry/a.io/mice/shop/m",
    "/registry/a.io/policies/shop",
    "/registry/a.io/services/shop/web",
    "/registry/clusterroles/shop",
    "/registry/deployments/shop/web",
    "/registry/health",
    "/registry/minions/n1",
    "/registry/namespaces/shop",
    "/registry/namespaces/shop-two",
    "/registry/pods/other/shop",
    "/registry/pods/shop-two/web",
    "/registry/pods/shop/web",
    "/registry/pods/shop/web-2",
    "/registry/routes/shop/web",
    "/registry/services/endpoints/shop/web",
    "/registry/services/specs/shop/web",
];

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn select(argument: &str, namespaces: &str, kinds: &str) -> Selection {
    let mut selection = Selection::new(argument.as_bytes(), &words(namespaces), &words(kinds))
        .expect("the selection is valid");
    let value = br#"{"apiVersion":"apiextensions.k8s.io/v1","kind":"CustomResourceDefinition",
        "metadata":{"name":"mice.a.io"},"spec":{"names":{"kind":"Mouse","shortNames":["mo"]}}}"#;
    let Ok(Stored::Object(definition)) = decode(value, 2) else {
        panic!("the definition is an object");
    };
    selection.learn_definition(format!("{DEFINITIONS}/mice.a.io").as_bytes(), &definition);
    for name in ["services.a.io", "specs.services", "nameless", "x.pods"] {
        selection.learn_definition_key(format!("{DEFINITIONS}/{name}").as_bytes());
    }
    selection
}

/// Checks that the ranges are in order and lose no match. Returns the matching keys.
fn list<'a>(selection: &Selection, keys: &[&'a str]) -> Vec<&'a str> {
    let ranges = selection.ranges();
    assert!(ranges.is_sorted_by(|one, next| one.end <= next.start));
    let is_selected = |key: &&str| selection.matches(key.as_bytes());
    let matching = Vec::from_iter(keys.iter().copied().filter(is_selected));
    for key in &matching {
        let is_covered = ranges
            .iter()
            .any(|it| it.contains(&key.as_bytes().to_vec()));
        assert!(is_covered, "{key} in {selection:?}");
    }
    matching
}

#[test]
fn objects_are_selected_by_the_names_that_kubectl_takes() {
    let shop =
        "a.io/mice/shop/m a.io/services/shop/web deployments/shop/web namespaces/shop pods/shop/web
        pods/shop/web-2 routes/shop/web services/endpoints/shop/web services/specs/shop/web";
    for (argument, namespaces, kinds, expected) in [
        ("", "shop", "", shop),
        ("/registry", "shop shop", "", shop),
        ("", "shop-two", "", "namespaces/shop-two pods/shop-two/web"),
        ("/registry/pods/", "other", "", "pods/other/shop"),
        ("web", "shop", "Pod", "pods/shop/web"),
        ("web", "", "po", "pods/shop-two/web pods/shop/web"),
        ("", "", "NODES", "minions/n1"),
        ("", "", "deployments.v1.apps", "deployments/shop/web"),
        ("", "", "service", "services/specs/shop/web"),
        ("", "", "service.a.io", "a.io/services/shop/web"),
        ("", "shop", "mo ns", "a.io/mice/shop/m namespaces/shop"),
        ("", "", "Mouse", "a.io/mice/shop/m"),
        ("", "", "Mouse.b.io", ""),
        ("", "", "Policy", "a.io/policies/shop"),
        ("", "shop", "Route.route.openshift.io", "routes/shop/web"),
    ] {
        let found = list(&select(argument, namespaces, kinds), &KEYS);
        let found = Vec::from_iter(found.iter().map(|it| &it["/registry/".len()..]));
        assert_eq!(found, words(expected), "{argument} {namespaces} {kinds}");
    }
    assert_eq!(list(&select("", "", ""), &KEYS), KEYS[1..]);
    assert_eq!(list(&select("/registry-two", "shop", ""), &KEYS), KEYS[..1]);
}

#[test]
fn ranges_leave_out_other_namespaces_of_known_folders() {
    let ranges = select("", "shop", "").ranges();
    for key in ["pods/shop-two/web", "a.io/mice/other/m", "minions/n1"] {
        let key = format!("/registry/{key}").into_bytes();
        assert!(!ranges.iter().any(|it| it.contains(&key)));
    }
    assert_eq!(select("", "shop", "pods").ranges().len(), 1);
}

/// Combines the levels that the layout treats specially in every way.
#[test]
fn ranges_cover_every_match_whatever_the_layout() {
    let levels = words("pods pods-x pods.x services specs namespaces a.io mice shop shop-two web");
    let mut keys = vec!["/registry".to_owned()];
    for depth in 0..4 {
        let parents = keys.split_off(keys.len() - levels.len().pow(depth));
        let children = parents
            .iter()
            .flat_map(|parent| levels.iter().map(move |level| format!("{parent}/{level}")));
        let children = Vec::from_iter(children);
        keys.extend(parents.into_iter().chain(children));
    }
    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    for (argument, namespaces, kinds) in [
        ("", "shop shop-two", ""),
        ("web", "shop", ""),
        ("/registry/services/", "shop", ""),
        ("", "shop", "svc ns mo"),
        ("", "", "web"),
    ] {
        assert!(!list(&select(argument, namespaces, kinds), &keys).is_empty());
    }
}

#[test]
fn selection_that_cannot_match_is_refused() {
    let error = |namespaces, kinds| Selection::new(b"", &words(namespaces), &words(kinds)).err();
    assert_eq!(
        error("shop", "no"),
        Some(SelectionError::NotNamespaced("Node"))
    );
    let invalid = SelectionError::InvalidNamespace("Shop/".to_owned());
    assert_eq!(error("Shop/", ""), Some(invalid));
}
