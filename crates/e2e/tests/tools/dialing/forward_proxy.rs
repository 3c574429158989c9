//! An HTTP forward proxy that requires a password and leads only to given ports on 127.0.0.1.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// The header value for `ann:p@ss`.
const CREDENTIALS: &str = "Basic YW5uOnBAc3M=";

/// Runs until the process exits.
pub(super) struct MockForwardProxy {
    port: u16,
    /// The port that a client asks for, and the one that it gets.
    routes: Vec<(u16, u16)>,
    request_lines: Mutex<Vec<String>>,
}

impl MockForwardProxy {
    pub(super) fn start(routes: &[(u16, u16)]) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let proxy = Arc::new(Self {
            port: listener.local_addr().expect("socket is bound").port(),
            routes: routes.to_vec(),
            request_lines: Mutex::default(),
        });
        let shared = Arc::clone(&proxy);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let proxy = Arc::clone(&shared);
                thread::spawn(move || proxy.serve(client));
            }
        });
        proxy
    }

    pub(super) fn url_with_password(&self) -> String {
        format!("http://ann:p%40ss@127.0.0.1:{}", self.port)
    }

    /// The first line of each connection.
    pub(super) fn request_lines(&self) -> Vec<String> {
        self.request_lines.lock().expect("no panic").clone()
    }

    /// The first request decides where the whole connection goes.
    fn serve(&self, mut client: TcpStream) -> io::Result<()> {
        let (mut reader, mut head) = (BufReader::new(client.try_clone()?), String::new());
        while reader.read_line(&mut head)? > "\r\n".len() {}
        let line = head.lines().next().unwrap_or_default();
        let lines = &self.request_lines;
        lines.lock().expect("no panic").push(line.to_owned());
        if !head.contains(CREDENTIALS) {
            return client.write_all(b"HTTP/1.1 407 Who\r\nContent-Length: 0\r\n\r\n");
        }
        let mut routes = self.routes.iter();
        let route = routes.find(|(asked, _)| line.contains(&format!(":{asked}")));
        let (_, port) = route.ok_or(io::ErrorKind::HostUnreachable)?;
        let mut server = TcpStream::connect(("127.0.0.1", *port))?;
        if line.starts_with("CONNECT ") {
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        } else {
            server.write_all(head.as_bytes())?;
        }
        let mut upstream = server.try_clone()?;
        thread::spawn(move || io::copy(&mut reader, &mut upstream));
        let copied = io::copy(&mut server, &mut client);
        copied.and(client.shutdown(Shutdown::Both))
    }
}
