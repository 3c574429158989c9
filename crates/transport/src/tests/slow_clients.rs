//! Tests with clients that open their flow control windows wide, and then do not read their socket.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::client::{
    TestServer, block_on_with_timeout, start_server, wait_until, with_grpc_prefix,
};
use super::encoder::frame;
use crate::frames::{DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS, WINDOW_UPDATE};
use crate::{BudgetLimits, ClientBudget};

const MIB: usize = 1 << 20;

fn start_call(stream: u32, method: &str) -> Vec<u8> {
    let path = format!("/test.Echo/{method}");
    let content_type = b"\x0f\x10\x10application/grpc";
    let block = [
        &[0x83, 0x86, 0x04, path.len() as u8],
        path.as_bytes(),
        content_type,
    ]
    .concat();
    frame(HEADERS, END_HEADERS, stream, &block)
}

fn unary_call(stream: u32, method: &str, message: &[u8]) -> Vec<u8> {
    let request = frame(DATA, END_STREAM, stream, &with_grpc_prefix(message));
    [start_call(stream, method), request].concat()
}

/// Asks for an endless reply on stream 1.
async fn connect_and_stall(server: &TestServer) -> TcpStream {
    let mut socket = server.connect_tcp().await;
    let window = (1_u32 << 30).to_be_bytes();
    let settings = frame(SETTINGS, 0, 0, &[&[0, 4][..], &window].concat());
    let update = frame(WINDOW_UPDATE, 0, 0, &window);
    let opening = [PREFACE, &settings, &update, &unary_call(1, "Flood", b"")].concat();
    socket.write_all(&opening).await.unwrap();
    socket
}

fn start_with_limits(limits: BudgetLimits) -> (TestServer, Arc<ClientBudget>) {
    let budget = Arc::new(ClientBudget::new(limits));
    (start_server(|it| it.budget = Arc::clone(&budget)), budget)
}

#[test]
fn requests_are_read_while_output_waits_but_not_without_limit() {
    const CALLS: u32 = 20_000;
    block_on_with_timeout(async {
        let (server, budget) = start_with_limits(BudgetLimits::default());
        let mut socket = connect_and_stall(&server).await;
        wait_until(|| budget.sockets().bytes() > 0).await;
        let held = || server.recorded.held.lock().unwrap().len();
        for call in 1..=50 {
            socket
                .write_all(&unary_call(2 * call + 1, "Hold", b""))
                .await
                .unwrap();
            wait_until(|| held() == call as usize).await;
        }

        let calls = (51..CALLS).flat_map(|call| unary_call(2 * call + 1, "Hold", b""));
        let flood = Vec::from_iter(calls);
        let _sending = tokio::spawn(async move { (socket.write_all(&flood).await, socket) });
        wait_until(|| held() > 1000).await;
        let other = server.connect().await;
        for _ in 0..200 {
            other.assert_usable().await;
        }
        assert!(held() < 5000, "{} calls were read", held());
    });
}

#[test]
fn stream_whose_replies_are_not_read_takes_no_more_requests() {
    block_on_with_timeout(async {
        let (server, budget) = start_with_limits(BudgetLimits::default());
        let (client, other) = (server.connect().await, server.connect().await);
        let (_unread, mut requests) = client.start_call("Bidi", &[]).await.unwrap();
        let flood = with_grpc_prefix(&[7; 995]).repeat(20_000);
        requests.send_data(flood.into(), false).unwrap();
        wait_until(|| budget.unsent().bytes() > 4_000_000).await;
        for _ in 0..500 {
            other.assert_usable().await;
        }
        assert!(
            budget.unsent().bytes() < 6_000_000,
            "{}",
            budget.unsent().bytes()
        );
    });
}

#[test]
fn stalled_sockets_stay_within_their_share_and_block_nobody() {
    const CLIENTS: usize = 60;
    block_on_with_timeout(async {
        let (server, budget) = start_with_limits(BudgetLimits {
            socket_bytes: MIB / 2,
            stall_timeout: Duration::from_secs(3600),
            ..BudgetLimits::default()
        });
        let mut stalled = Vec::new();
        for _ in 0..CLIENTS {
            stalled.push(connect_and_stall(&server).await);
        }
        wait_until(|| budget.sockets().is_full()).await;
        let reply = server.connect().await.call_unary("Large", b"1000000").await;
        assert_eq!(reply.message().len(), 1_000_000);
        let bytes = budget.sockets().bytes();
        assert!(bytes < MIB / 2 + CLIENTS * 24_000, "{bytes}");
        drop(stalled);
        wait_until(|| budget.sockets().bytes() == 0).await;
    });
}

#[test]
fn stalled_socket_is_reset_only_if_others_need_its_memory() {
    block_on_with_timeout(async {
        let (server, budget) = start_with_limits(BudgetLimits {
            stall_timeout: Duration::from_millis(20),
            ..BudgetLimits::default()
        });
        let mut socket = connect_and_stall(&server).await;
        wait_until(|| budget.sockets().bytes() > 0).await;
        // No event shows that a check has spared the socket.
        tokio::time::sleep(10 * budget.limits().stall_timeout).await;
        assert_eq!(server.recorded.closed.load(Ordering::SeqCst), 0);
        budget.set_limits(BudgetLimits {
            socket_bytes: 4096,
            ..budget.limits()
        });
        wait_until(|| server.recorded.closed.load(Ordering::SeqCst) == 1).await;
        wait_until(|| budget.sockets().owners() == 0).await;
        let error = socket.read_to_end(&mut Vec::new()).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    });
}

#[tokio::test]
async fn overdue_transfer_is_checked_as_soon_as_writes_are_held_back() {
    let budget = ClientBudget::new(BudgetLimits {
        stall_timeout: Duration::from_secs(3600),
        ..BudgetLimits::default()
    });
    let mut checks = [
        pin!(budget.next_stall_check(true)),
        pin!(budget.next_stall_check(false)),
    ];
    let mut are_due = || checks.each_mut().map(|it| it.now_or_never().is_some());
    assert_eq!(are_due(), [false, false]);
    budget.set_writes_held_back(true);
    assert_eq!(are_due(), [true, false]);
}
