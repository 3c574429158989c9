//! One member, called through the JSON gateway.

use super::{Fixture, Group, Size, Spec};
use crate::keys::KeySpace;
use crate::load::{Kind, Load};

pub(super) fn groups(size: Size) -> Vec<Group> {
    let load = |kind, connections| Load {
        connections,
        keys: KeySpace::short(size.pick(200, 10_000, 10_000), 256),
        is_json: true,
        ..Load::sequential(kind)
    };
    let many = size.pick(4, 100, 100);
    vec![Group {
        fixture: Fixture::fresh(1),
        scenarios: vec![
            Spec::load(
                "json-put",
                "put as JSON, 100 HTTP/1.1 connections",
                load(Kind::Put, many),
            ),
            Spec::load(
                "json-range",
                "range of one key as JSON, 100 HTTP/1.1 connections",
                load(Kind::Range, many),
            ),
            Spec::load(
                "json-list",
                "list of 10,000 keys as JSON, sequential",
                load(Kind::List, 1),
            ),
        ],
    }]
}
