//! Bounds on memory for slow clients and on work per step.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::WatchCreateRequest;

use super::super::live::PAGE_BYTES_MAX;
use super::super::{Output, OutputAmount};
use super::world::{Change, Seen, World};

fn everything() -> WatchCreateRequest {
    let zero = Bytes::from_static(&[0]);
    WatchCreateRequest {
        key: zero.clone(),
        range_end: zero,
        ..WatchCreateRequest::default()
    }
}

/// Drains the hub and adds to each stream's totals.
fn take(world: &mut World, unread: &mut [OutputAmount; 2], events: &mut [usize; 2]) {
    for output in world.drain() {
        let Seen::Response {
            stream,
            bytes,
            response,
            ..
        } = output
        else {
            panic!("expected a response")
        };
        unread[stream as usize].messages += 1;
        unread[stream as usize].bytes += bytes;
        events[stream as usize] += response.events.len();
    }
}

#[test]
fn a_stream_that_never_reads_holds_its_window_and_delays_nobody() {
    const EVENTS: usize = 100_000;
    const WINDOW_BYTES: usize = 64 * 1024;
    let mut world = World::new();
    world.open(0, usize::MAX, WINDOW_BYTES);
    world.open(1, usize::MAX, usize::MAX);
    world.create(0, everything());
    world.create(1, everything());
    let (mut unread, mut events) = ([OutputAmount::default(); 2], [0; 2]);
    let value = "v".repeat(100);
    for count in 1..=EVENTS {
        world.put(&format!("key-{}", count % 100), &value);
        assert!(
            !world.hub.poll(1),
            "nothing to do for a stream with a full window"
        );
        take(&mut world, &mut unread, &mut events);
        assert_eq!(events[1], count, "the other stream must get each event immediately");
    }
    assert!(unread[0].bytes < WINDOW_BYTES + 1024, "{unread:?}");
    assert_eq!(world.hub.counts().slow_watchers, 1);

    // Once the client reads again, it catches up page by page.
    let mut largest = 0;
    while events[0] < EVENTS {
        let sent = std::mem::take(&mut unread[0]);
        largest = largest.max(sent.bytes);
        world.give_room(0, sent.messages, sent.bytes);
        while world.hub.poll(1) {}
        take(&mut world, &mut unread, &mut events);
    }
    assert_eq!(events[0], EVENTS);
    assert!(largest < WINDOW_BYTES + 2 * PAGE_BYTES_MAX, "{largest}");
    world.hub.check_invariants();
}

#[test]
fn a_watcher_far_behind_is_sent_a_thousand_revisions_at_a_time() {
    let mut world = World::new();
    (0..2500).for_each(|_| world.put("k", ""));
    world.open(0, usize::MAX, usize::MAX);
    world.create(
        0,
        WatchCreateRequest {
            start_revision: 2,
            ..everything()
        },
    );
    world.drain();
    let mut sizes = Vec::new();
    loop {
        let more = world.hub.poll(1);
        for seen in world.drain() {
            let Seen::Response { response, .. } = seen else {
                panic!("expected a response")
            };
            sizes.push(response.events.len());
        }
        if !more {
            break;
        }
    }
    assert_eq!(sizes, [1000, 1000, 500]);
}

#[test]
fn a_flood_of_watchers_behind_does_not_hold_up_another_stream() {
    let mut world = World::new();
    (0..3000).for_each(|count| world.put(&format!("k{}", count % 7), ""));
    world.open(0, usize::MAX, usize::MAX);
    world.open(1, usize::MAX, usize::MAX);
    for _ in 0..3000 {
        world.create(
            0,
            WatchCreateRequest {
                start_revision: 2,
                ..everything()
            },
        );
    }
    world.create(
        1,
        WatchCreateRequest {
            start_revision: 3000,
            ..everything()
        },
    );
    world.drain();
    let steps = (1..).find(|_| {
        world.hub.poll(1);
        world
            .drain()
            .iter()
            .any(|seen| matches!(seen, Seen::Response { stream: 1, .. }))
    });
    assert!(
        steps.unwrap() <= 2,
        "the other stream waits for one step at most"
    );
    assert!(world.hub.has_work(), "the first stream must still be catching up");
}

#[test]
fn an_event_reaches_those_who_match_among_very_many() {
    let mut world = World::new();
    for stream in 0..100 {
        world.open(stream, usize::MAX, usize::MAX);
        for watcher in 0..300 {
            let key = format!("/{stream}/{watcher}");
            let range_end = match watcher % 3 {
                0 => Bytes::new(),
                _ => Bytes::from(format!("{key}0")),
            };
            let request = WatchCreateRequest {
                key: key.into(),
                range_end,
                ..WatchCreateRequest::default()
            };
            world.create(stream, request);
        }
    }
    world.create(
        7,
        WatchCreateRequest {
            key: "/42/".into(),
            range_end: "/420".into(),
            ..everything()
        },
    );
    world.drain();
    world.publish(&[
        Change::Put("/42/30".to_owned(), String::new()),
        Change::Put("/42/31/x".to_owned(), String::new()),
    ]);
    let seen: Vec<_> = world.drain().iter().map(ToString::to_string).collect();
    assert_eq!(
        seen,
        [
            "42/30 rev=2 [/42/30=@2]",
            "42/31 rev=2 [/42/31/x=@2]",
            "7/300 rev=2 [/42/30=@2] [/42/31/x=@2]",
        ]
    );
    world.hub.check_invariants();
}

#[test]
fn a_large_event_is_held_once_for_all_its_watchers() {
    let mut world = World::new();
    world.open(0, usize::MAX, usize::MAX);
    (0..3).for_each(|_| world.create(0, everything()));
    world.drain();
    world.put("k", &"v".repeat(100_000));
    let bodies: Vec<_> = std::iter::from_fn(|| world.hub.take_output())
        .map(|output| match output {
            Output::Message(message) => message.body,
            other => panic!("unexpected output: {other:?}"),
        })
        .collect();
    assert_eq!(bodies.len(), 3);
    assert!(
        bodies
            .iter()
            .all(|body| body.as_ptr() == bodies[0].as_ptr())
    );
}
