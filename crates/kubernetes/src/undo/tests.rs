use serde_json::{Value as Json, json};

use super::{AddressBook, Caveat, Census, Conflict, DeletionSearch, Found, Loss, Present, Target};
use crate::Root;

const DEFINITION: &str = "apiextensions.k8s.io/customresourcedefinitions/widgets.a.io";
const ENCRYPTED: &str = "k8s:enc:aescbc:v1:key1:";

/// Values by their keys below the root, in the order of their creation.
#[derive(Clone, Default)]
struct Cluster(Vec<(String, String)>);

impl Cluster {
    /// The UID of an object is its key, so `owners` are keys too.
    fn add(&mut self, key: &str, kind: &str, owners: &[&str], mut object: Json) {
        let (version, kind) = kind.rsplit_once('/').unwrap_or(("v1", kind));
        (object["apiVersion"], object["kind"]) = (version.into(), kind.into());
        object["metadata"]["uid"] = key.into();
        object["metadata"]["name"] = key.rsplit('/').next().into();
        let owners = owners
            .iter()
            .map(|uid| json!({"uid": uid, "controller": true}));
        object["metadata"]["ownerReferences"] = owners.collect();
        self.0.push((key.to_owned(), object.to_string()));
    }

    fn edit(mut self, key: &str, change: impl Fn(&mut Json)) -> Self {
        let (_, value) = self
            .0
            .iter_mut()
            .find(|it| it.0 == key)
            .expect("the key exists");
        let mut object = serde_json::from_str(value).expect("the value is JSON");
        change(&mut object);
        *value = object.to_string();
        self
    }

    fn terminating(self, key: &str) -> Self {
        self.edit(key, |it| {
            it["metadata"]["deletionTimestamp"] = "2027-01-02T03:04:05Z".into();
        })
    }

    fn recreated(self, key: &str) -> Self {
        self.edit(key, |it| it["metadata"]["uid"] = "new".into())
    }

    fn encrypted(mut self, key: &str) -> Self {
        let (_, value) = self
            .0
            .iter_mut()
            .find(|it| it.0 == key)
            .expect("the key exists");
        value.insert_str(0, ENCRYPTED);
        self
    }

    fn without(mut self, parts: &[&str]) -> Self {
        self.0
            .retain(|(key, _)| !parts.iter().any(|it| key.contains(it)));
        self
    }

    fn value(&self, key: &str) -> &[u8] {
        self.0
            .iter()
            .find(|it| it.0 == key)
            .expect("the key exists")
            .1
            .as_bytes()
    }

    /// Takes a second census of only the keys that the first has named, as the tool does.
    fn loss(&self, name: &str) -> Loss {
        let root = Root::of_prefix(b"");
        let target =
            Target::namespace(root.clone(), name).or_else(|_| Target::definition(root, name));
        let count = |keys: Option<&[&[u8]]>| {
            let mut census = Census::default();
            for (created, (key, value)) in (2..).zip(&self.0) {
                if keys.is_none_or(|it| it.contains(&&full(key)[..])) {
                    census.add(&full(key), value.as_bytes(), created);
                }
            }
            census
                .into_loss(target.as_ref().expect("the name is valid"))
                .expect("the target exists")
        };
        let whole = count(None);
        let loss = count(Some(&whole.keys()));
        assert_eq!(loss.phases(), whole.phases());
        loss
    }

    fn present(&self, loss: &Loss) -> Present {
        let mut present = Present::default();
        let pairs = self
            .0
            .iter()
            .map(|(key, value)| (full(key), value.as_bytes()));
        for (key, value) in pairs.clone().filter(|it| loss.keys().contains(&&it.0[..])) {
            present.add(&key, value);
        }
        let is_needed = loss.needs_addresses(&present);
        for prefix in AddressBook::prefixes(loss.root())
            .into_iter()
            .filter(|_| is_needed)
        {
            for (key, value) in pairs.clone().filter(|it| it.0.starts_with(&prefix)) {
                present.addresses.add(loss.root(), &key, value, 1);
            }
        }
        present
    }
}

fn full(key: &str) -> Vec<u8> {
    format!("/registry/{key}").into_bytes()
}

fn short(key: &[u8]) -> &str {
    str::from_utf8(&key["/registry/".len()..]).expect("the keys are text")
}

fn phases(loss: &Loss) -> Vec<String> {
    let join = |keys: &Vec<&[u8]>| Vec::from_iter(keys.iter().map(|it| short(it))).join(" ");
    loss.phases().iter().map(join).collect()
}

fn service(ip: &str, port: u16) -> Json {
    json!({"spec": {"clusterIP": ip, "clusterIPs": [ip], "ports": [{"nodePort": port}], "type": "LoadBalancer"}})
}

/// A namespace `shop`, and an operator that has made objects for a widget in `team`.
fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    let volume = json!({"spec": {"claimRef": {"uid": "persistentvolumeclaims/shop/data"}}});
    cluster.add("persistentvolumes/disk", "PersistentVolume", &[], volume);
    cluster.add(
        "services/specs/shop/web",
        "Service",
        &[],
        service("10.0.0.7", 30080),
    );
    for (key, kind, owner) in [
        (
            DEFINITION,
            "apiextensions.k8s.io/v1/CustomResourceDefinition",
            "",
        ),
        ("namespaces/shop", "Namespace", ""),
        ("namespaces/team", "Namespace", ""),
        ("clusterroles/reader", "ClusterRole", "namespaces/shop"),
        ("clusterroles/other", "ClusterRole", ""),
        ("deployments/shop/web", "apps/v1/Deployment", ""),
        (
            "persistentvolumeclaims/shop/data",
            "PersistentVolumeClaim",
            "",
        ),
        (
            "replicasets/shop/web-1",
            "apps/v1/ReplicaSet",
            "deployments/shop/web",
        ),
        ("pods/shop/web-1-a", "Pod", "replicasets/shop/web-1"),
        (
            "endpointslices/shop/web-a",
            "discovery.k8s.io/v1/EndpointSlice",
            "services/specs/shop/web",
        ),
        ("pods/shop/bare", "Pod", ""),
        ("secrets/shop/revoked", "Secret", ""),
        ("a.io/widgets/shop/w", "a.io/v1/Widget", ""),
        ("a.io/widgets/team/w", "a.io/v1/Widget", ""),
        ("secrets/team/w", "Secret", "a.io/widgets/team/w"),
        (
            "deployments/team/w",
            "apps/v1/Deployment",
            "a.io/widgets/team/w",
        ),
        (
            "replicasets/team/w-1",
            "apps/v1/ReplicaSet",
            "deployments/team/w",
        ),
    ] {
        let owners = Vec::from_iter(Some(owner).filter(|it| !it.is_empty()));
        cluster.add(key, kind, &owners, json!({}));
    }
    cluster.terminating("secrets/shop/revoked")
}

#[test]
fn namespace_comes_after_its_contents_and_before_what_it_owns() {
    let contents = "services/specs/shop/web deployments/shop/web replicasets/shop/web-1 \
        persistentvolumeclaims/shop/data persistentvolumes/disk pods/shop/bare a.io/widgets/shop/w";
    assert_eq!(
        phases(&cluster().loss("shop")),
        [contents, "namespaces/shop clusterroles/reader"]
    );
}

#[test]
fn definition_comes_first_and_an_owned_owner_gets_a_pause() {
    let resources = "a.io/widgets/shop/w a.io/widgets/team/w secrets/team/w deployments/team/w";
    assert_eq!(
        phases(&cluster().loss("widgets.a.io")),
        [DEFINITION, resources, "replicasets/team/w-1"]
    );
}

#[test]
fn owned_namespace_comes_back_with_its_contents() {
    let owner = json!([{"uid": "a.io/widgets/team/w"}]);
    let old = cluster().edit("namespaces/shop", |it| {
        it["metadata"]["ownerReferences"] = owner.clone();
    });
    let phases = phases(&old.loss("widgets.a.io"));
    assert!(phases[0].contains("deployments/shop/web"), "{phases:?}");
    assert_eq!(phases[3..], ["namespaces/shop", "clusterroles/reader"]);

    // Without its owner, the garbage collector would delete the namespace again.
    let loss = old.loss("shop");
    let plan = loss.plan(&old.without(&["shop", "widgets/"]).present(&loss), &[]);
    let needs = Conflict::Needs(full("a.io/widgets/team/w"));
    assert_eq!(plan.conflicts, [(&full("namespaces/shop")[..], needs)]);
}

#[test]
fn objects_that_own_each_other_come_back_too() {
    let mut old = Cluster::default();
    old.add("namespaces/shop", "Namespace", &[], json!({}));
    old.add("secrets/shop/a", "Secret", &["secrets/shop/b"], json!({}));
    old.add("secrets/shop/b", "Secret", &["secrets/shop/a"], json!({}));
    assert_eq!(
        phases(&old.loss("shop")),
        ["namespaces/shop", "secrets/shop/a secrets/shop/b"]
    );
}

#[test]
fn only_absent_and_terminating_objects_are_written() {
    let loss = cluster().loss("shop");
    assert!(
        loss.plan(&cluster().present(&loss), &[])
            .restores
            .is_empty()
    );

    let now = cluster().without(&["services/", "replicasets/", "secrets/"]);
    let now = now
        .terminating("namespaces/shop")
        .terminating("a.io/widgets/shop/w");
    let now = now.edit("deployments/shop/web", |it| {
        it["spec"] = json!({"replicas": 3});
    });
    let plan = loss.plan(&now.present(&loss), &[]);
    let expected = [
        "a.io/widgets/shop/w",
        "namespaces/shop",
        "replicasets/shop/web-1",
        "services/specs/shop/web",
    ];
    assert_eq!(
        Vec::from_iter(plan.restores.iter().map(|it| short(it))),
        expected
    );
    assert_eq!(plan.stuck, [full("namespaces/shop")]);
    assert_eq!(
        plan.caveats,
        [(Caveat::LoadBalancer, &full("services/specs/shop/web")[..])]
    );
    assert_eq!(plan.conflicts, []);
}

#[test]
fn names_addresses_and_volumes_of_others_are_conflicts() {
    let conflicts = |name, now: Cluster, excluded: &[&str]| {
        let loss = cluster().loss(name);
        let plan = loss.plan(
            &now.present(&loss),
            &Vec::from_iter(excluded.iter().map(|it| full(it))),
        );
        Vec::from_iter(
            plan.conflicts
                .into_iter()
                .map(|(key, it)| (short(key).to_owned(), it)),
        )
    };
    let name = |key: &str| vec![(key.to_owned(), Conflict::Name)];
    let again = cluster()
        .recreated("namespaces/shop")
        .recreated("pods/shop/bare");
    assert_eq!(conflicts("shop", again, &[]), name("namespaces/shop"));
    let replaced = cluster()
        .recreated("secrets/team/w")
        .recreated("replicasets/team/w-1");
    assert_eq!(
        conflicts("widgets.a.io", replaced.clone(), &[]),
        name("secrets/team/w")
    );
    assert_eq!(conflicts("widgets.a.io", replaced, &["secrets/team/w"]), []);

    let mut now = cluster().without(&["shop"]);
    now.add(
        "services/specs/team/a",
        "Service",
        &[],
        service("10.0.0.8", 30080),
    );
    let parent = json!({"spec": {"parentRef": {"namespace": "team", "name": "b"}}});
    now.add(
        "ipaddresses/10.0.0.7",
        "networking.k8s.io/v1/IPAddress",
        &[],
        parent,
    );
    let now = now.edit("persistentvolumes/disk", |it| {
        it["spec"]["claimRef"]["uid"] = "other".into();
    });
    let (service, claim) = (
        "services/specs/shop/web",
        "persistentvolumeclaims/shop/data",
    );
    let taken = |address: &str, holder| {
        let (address, holder) = (address.to_owned(), full(holder));
        (service.to_owned(), Conflict::Address { address, holder })
    };
    let expected = [
        (
            claim.to_owned(),
            Conflict::Volume(full("persistentvolumes/disk")),
        ),
        taken("cluster IP 10.0.0.7", "services/specs/team/b"),
        taken("node port 30080", "services/specs/team/a"),
    ];
    assert_eq!(conflicts("shop", now.clone(), &[]), expected);
    assert_eq!(conflicts("shop", now, &[service, claim]), []);
}

#[test]
fn object_whose_definition_or_namespace_is_gone_is_left_out() {
    let left_out = |name, gone: &[&str]| {
        let loss = cluster().loss(name);
        let plan = loss.plan(&cluster().without(gone).present(&loss), &[]);
        Vec::from_iter(
            plan.left_out
                .iter()
                .map(|(key, needed)| format!("{} {}", short(key), short(needed))),
        )
    };
    let expected = format!("a.io/widgets/shop/w {DEFINITION}");
    assert_eq!(left_out("shop", &["shop", "widgets"]), [expected]);
    assert_eq!(
        left_out("widgets.a.io", &["shop", "widgets"]),
        ["a.io/widgets/shop/w namespaces/shop"]
    );
    assert_eq!(left_out("widgets.a.io", &["team"]).len(), 4);
}

#[test]
fn encrypted_values_are_selected_by_key_and_written_only_where_absent() {
    let old = cluster()
        .encrypted("deployments/shop/web")
        .encrypted("secrets/team/w");
    let loss = old.loss("shop");
    assert_eq!(
        phases(&loss)[1..3],
        ["deployments/shop/web", "replicasets/shop/web-1"]
    );
    let changed = cluster()
        .terminating("deployments/shop/web")
        .encrypted("deployments/shop/web");
    assert!(loss.plan(&changed.present(&loss), &[]).restores.is_empty());
    let plan = loss.plan(&old.clone().without(&["deployments/"]).present(&loss), &[]);
    assert_eq!(
        plan.caveats,
        [(Caveat::Opaque, &full("deployments/shop/web")[..])]
    );

    let loss = old.loss("widgets.a.io");
    let plan = loss.plan(&old.without(&["widgets", "secrets/"]).present(&loss), &[]);
    assert_eq!(
        plan.caveats,
        [(Caveat::Unselected, &full("secrets/team/w")[..])]
    );

    let loss = cluster().encrypted("namespaces/shop").loss("shop");
    let now = cluster()
        .terminating("namespaces/shop")
        .encrypted("namespaces/shop");
    assert_eq!(
        loss.plan(&now.present(&loss), &[]).conflicts[0].1,
        Conflict::Opaque
    );
}

#[test]
fn search_finds_the_revision_before_the_deletion_began() {
    let key = "namespaces/shop";
    let clusters = [
        cluster(),
        cluster().terminating(key),
        cluster().recreated(key),
        cluster().encrypted(key),
    ];
    let [old, dying, new, opaque] = clusters.each_ref().map(|it| Some(it.value(key)));
    for (present, newest_first, expected) in [
        (
            None,
            vec![None, dying, dying, old, old],
            Some(Found::Revision(6)),
        ),
        (dying, vec![dying, old], Some(Found::Revision(8))),
        (
            new,
            vec![new, new, None, dying, old],
            Some(Found::Revision(5)),
        ),
        (old, vec![old, None, old], Some(Found::Revision(7))),
        (None, vec![new, None, old], Some(Found::Newest)),
        (None, vec![opaque], Some(Found::Newest)),
        (None, vec![None, opaque], Some(Found::Unknowable)),
        (opaque, vec![opaque], Some(Found::Unknowable)),
        (None, vec![None, dying], None),
        (old, vec![old, old], None),
    ] {
        let mut search = DeletionSearch::new(present);
        let mut versions = (0..10).rev().zip(&newest_first);
        let found = versions.find_map(|(revision, value)| search.add(revision, *value));
        assert_eq!(found, expected, "{newest_first:?}");
    }
}
