//! One member, called through the v2 API.

use super::{Fixture, Group, Size, Spec};
use crate::json_load;
use crate::keys::KeySpace;
use crate::load::{Kind, Load};
use crate::results::Outcome;

pub(super) fn groups(size: Size) -> Vec<Group> {
    let keys = KeySpace::short(size.pick(200, 100_000, 100_000), 16);
    let scenario = |name: &str, description: &str, kind, connections| {
        let load = Load {
            connections,
            keys,
            is_json: true,
            is_v2: true,
            ..Load::sequential(kind)
        };
        let mut spec = Spec::new(name, description, {
            let load = load.clone();
            move |context| {
                let target = context.servers.target();
                json_load::fill_v2(keys, &target)?;
                Ok(Outcome::of(context.run(&load, &target)?))
            }
        });
        spec.load = Some(load);
        spec.written(&format!("{} v2 nodes in one directory", keys.count))
    };
    let fixture = Fixture {
        members: 1,
        ..Fixture::default()
    };
    vec![Group {
        fixture: fixture.flag("--enable-v2"),
        scenarios: vec![
            scenario(
                "v2-put",
                "v2 writes to 100,000 nodes, 64 connections",
                Kind::Put,
                size.pick(4, 64, 64),
            ),
            scenario("v2-list", "v2 listing of 100,000 nodes", Kind::List, 1),
        ],
    }]
}
