//! Tests that the watch hub bounds its memory for slow clients and its work per step.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::WatchCreateRequest;

use super::super::live::PAGE_BYTES_MAX;
use super::super::{MessagesAndBytes, WatchHubOutput};
use super::harness::{DecodedOutput, WatchHarness, WriteOp};

fn watch_all_keys_request() -> WatchCreateRequest {
    let zero = Bytes::from_static(&[0]);
    WatchCreateRequest {
        key: zero.clone(),
        range_end: zero,
        ..WatchCreateRequest::default()
    }
}

/// Drains the watch hub's responses and adds them to each stream's totals.
fn drain_and_count_output(
    world: &mut WatchHarness,
    unread: &mut [MessagesAndBytes; 2],
    events: &mut [usize; 2],
) {
    for output in world.drain_outputs() {
        let DecodedOutput::Response {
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
fn stalled_watch_stream_is_limited_by_its_window_and_delays_no_other() {
    const EVENTS: usize = 100_000;
    const WINDOW_BYTES: usize = 64 * 1024;
    let mut world = WatchHarness::new();
    world.open_stream(0, usize::MAX, WINDOW_BYTES);
    world.open_stream(1, usize::MAX, usize::MAX);
    world.create_watcher(0, watch_all_keys_request());
    world.create_watcher(1, watch_all_keys_request());
    let (mut unread, mut events) = ([MessagesAndBytes::default(); 2], [0; 2]);
    let value = "v".repeat(100);
    for count in 1..=EVENTS {
        world.put(&format!("key-{}", count % 100), &value);
        assert!(
            !world.hub.catch_up(1),
            "nothing to do for a stream with a full window"
        );
        drain_and_count_output(&mut world, &mut unread, &mut events);
        assert_eq!(
            events[1], count,
            "the other stream must get each event immediately"
        );
    }
    assert!(unread[0].bytes < WINDOW_BYTES + 1024, "{unread:?}");
    assert_eq!(world.hub.stats().slow_watchers, 1);

    // Once the client reads again, it catches up page by page.
    let mut largest = 0;
    while events[0] < EVENTS {
        let sent = std::mem::take(&mut unread[0]);
        largest = largest.max(sent.bytes);
        world.free_window(0, sent.messages, sent.bytes);
        while world.hub.catch_up(1) {}
        drain_and_count_output(&mut world, &mut unread, &mut events);
    }
    assert_eq!(events[0], EVENTS);
    assert!(largest < WINDOW_BYTES + 2 * PAGE_BYTES_MAX, "{largest}");
    world.hub.check_invariants();
}

#[test]
fn lagging_watcher_gets_1000_revisions_per_response() {
    assert_eq!(events_per_history_response(2500, 0), [1000, 1000, 500]);
}

#[test]
fn lagging_watcher_gets_about_a_mebibyte_per_response() {
    assert_eq!(events_per_history_response(10, 300 << 10), [4, 4, 2]);
}

fn events_per_history_response(revisions: usize, value_bytes: usize) -> Vec<usize> {
    let mut world = WatchHarness::new();
    (0..revisions).for_each(|_| world.put("k", &"v".repeat(value_bytes)));
    world.open_stream(0, usize::MAX, usize::MAX);
    world.create_watcher(
        0,
        WatchCreateRequest {
            start_revision: 2,
            ..watch_all_keys_request()
        },
    );
    world.drain_outputs();
    let mut sizes = Vec::new();
    loop {
        let more = world.hub.catch_up(1);
        for seen in world.drain_outputs() {
            let DecodedOutput::Response { response, .. } = seen else {
                panic!("expected a response")
            };
            sizes.push(response.events.len());
        }
        if !more {
            break;
        }
    }
    sizes
}

#[test]
fn many_lagging_watchers_do_not_starve_other_streams() {
    let mut world = WatchHarness::new();
    (0..3000).for_each(|count| world.put(&format!("k{}", count % 7), ""));
    world.open_stream(0, usize::MAX, usize::MAX);
    world.open_stream(1, usize::MAX, usize::MAX);
    for _ in 0..3000 {
        world.create_watcher(
            0,
            WatchCreateRequest {
                start_revision: 2,
                ..watch_all_keys_request()
            },
        );
    }
    world.create_watcher(
        1,
        WatchCreateRequest {
            start_revision: 3000,
            ..watch_all_keys_request()
        },
    );
    world.drain_outputs();
    let steps = (1..).find(|_| {
        world.hub.catch_up(1);
        world
            .drain_outputs()
            .iter()
            .any(|seen| matches!(seen, DecodedOutput::Response { stream: 1, .. }))
    });
    assert!(
        steps.unwrap() <= 2,
        "the other stream waits for one step at most"
    );
    assert!(
        world.hub.has_catch_up_work(),
        "the first stream must still be catching up"
    );
}

#[test]
fn event_reaches_only_matching_watchers_among_thousands() {
    let mut world = WatchHarness::new();
    for stream in 0..100 {
        world.open_stream(stream, usize::MAX, usize::MAX);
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
            world.create_watcher(stream, request);
        }
    }
    world.create_watcher(
        7,
        WatchCreateRequest {
            key: "/42/".into(),
            range_end: "/420".into(),
            ..watch_all_keys_request()
        },
    );
    world.drain_outputs();
    world.write_and_notify_hub(&[
        WriteOp::Put("/42/30".to_owned(), String::new()),
        WriteOp::Put("/42/31/x".to_owned(), String::new()),
    ]);
    let seen: Vec<_> = world
        .drain_outputs()
        .iter()
        .map(ToString::to_string)
        .collect();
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
fn large_event_buffer_is_shared_between_watchers() {
    let mut world = WatchHarness::new();
    world.open_stream(0, usize::MAX, usize::MAX);
    (0..3).for_each(|_| world.create_watcher(0, watch_all_keys_request()));
    world.drain_outputs();
    world.put("k", &"v".repeat(100_000));
    let bodies: Vec<_> = std::iter::from_fn(|| world.hub.take_output())
        .map(|output| match output {
            WatchHubOutput::Message(message) => message.body,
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
