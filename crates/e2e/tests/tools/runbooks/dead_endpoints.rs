//! Local listeners that accept connections but do not serve.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

/// Serves each connection in a thread, and returns the listener's address.
fn listen(serve: impl Fn(TcpStream) + Clone + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(stream));
        }
    });
    address
}

/// Like a frozen member.
pub(crate) fn silent() -> String {
    listen(|mut stream| drop(io::copy(&mut stream, &mut io::sink())))
}

/// Like a port forwarder whose member is down.
pub(crate) fn hanging_up() -> String {
    listen(drop)
}

/// Completes the HTTP/2 handshake and then answers nothing, like a proxy without a cluster.
pub(crate) fn silent_after_handshake() -> String {
    listen(|mut stream| {
        const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        let _ = stream.write_all(&EMPTY_SETTINGS);
        let _ = io::copy(&mut stream, &mut io::sink());
    })
}

/// Forwards connections to a server on this machine, and can impair the responses.
pub(crate) struct Relay {
    pub(crate) address: String,
    is_impaired: Arc<AtomicBool>,
}

impl Relay {
    /// While the relay is impaired, each 4 KiB from the server are held back for `delay`.
    pub(crate) fn new(port: u16, delay: Duration) -> Self {
        let is_impaired = Arc::<AtomicBool>::default();
        let flag = Arc::clone(&is_impaired);
        let address = listen(move |client| drop(forward(client, port, &flag, delay)));
        Self {
            address,
            is_impaired,
        }
    }

    /// Holds back each 4 KiB from the client for `delay`. Like a tunnel, it takes all that the client sends at once.
    pub(crate) fn with_slow_requests(port: u16, delay: Duration) -> String {
        listen(move |client| drop(forward_slow_requests(client, port, delay)))
    }

    pub(crate) fn set_impaired(&self, is_impaired: bool) {
        self.is_impaired.store(is_impaired, Ordering::SeqCst);
    }
}

fn forward(
    mut client: TcpStream,
    port: u16,
    is_impaired: &AtomicBool,
    delay: Duration,
) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    let (mut requests, mut upstream) = (client.try_clone()?, server.try_clone()?);
    thread::spawn(move || {
        let _ = io::copy(&mut requests, &mut upstream);
        upstream.shutdown(Shutdown::Both)
    });
    let mut buffer = [0; 4096];
    while let length @ 1.. = server.read(&mut buffer)? {
        if is_impaired.load(Ordering::SeqCst) {
            thread::sleep(delay);
        }
        client.write_all(&buffer[..length])?;
    }
    client.shutdown(Shutdown::Both)
}

fn forward_slow_requests(mut client: TcpStream, port: u16, delay: Duration) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    let (mut responses, mut downstream) = (server.try_clone()?, client.try_clone()?);
    thread::spawn(move || io::copy(&mut responses, &mut downstream));
    let (sender, pieces) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            let _ = sender.send(buffer[..length].to_vec());
        }
    });
    for piece in pieces {
        // The pause is the slow link itself: each 4 KiB takes `delay`.
        thread::sleep(delay * piece.len() as u32 / 4096);
        server.write_all(&piece)?;
    }
    server.shutdown(Shutdown::Both)
}
