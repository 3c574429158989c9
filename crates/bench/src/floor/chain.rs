//! The floor of a single request: bare servers that only pass it on, write it and answer.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use super::server::CircularLog;

/// Every message has at least this size, like the headers of a real one.
const MESSAGE_BYTES_MIN: usize = 64;

/// A request, and its way.
#[derive(Clone, Copy)]
pub(crate) struct Exchange {
    /// The servers that it has to pass, one after another. A quorum of three members takes two.
    pub(crate) servers: usize,
    /// Whether the last server writes it durably before it answers.
    pub(crate) is_durable: bool,
    pub(crate) request_bytes: usize,
}

/// A connection to the first of the servers, each of which has a thread. They end when it is dropped.
pub(crate) struct BareChain {
    first: TcpStream,
    request: Vec<u8>,
    response: Vec<u8>,
}

impl BareChain {
    /// The log has no name, and is in `directory`.
    pub(crate) fn start(exchange: Exchange, directory: &Path) -> io::Result<Self> {
        let buffers =
            move || [exchange.request_bytes, 0].map(|it| vec![b'x'; MESSAGE_BYTES_MIN + it]);
        let (path, mut log, mut next) = (directory.join("floor.log"), None, None::<TcpStream>);
        if exchange.is_durable {
            log = Some(CircularLog::create(&path)?);
            std::fs::remove_file(path)?;
        }
        for _ in 0..exchange.servers {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let (client, (server, _)) = (
                TcpStream::connect(listener.local_addr()?)?,
                listener.accept()?,
            );
            client.set_nodelay(true)?;
            server.set_nodelay(true)?;
            let (log, next) = (log.take(), next.replace(client));
            // An error closes the connections, and so reaches the caller.
            std::thread::spawn(move || serve(&server, next, log, buffers()));
        }
        let ([request, response], first) = (buffers(), next.ok_or(io::ErrorKind::InvalidInput)?);
        Ok(Self {
            first,
            request,
            response,
        })
    }

    /// Times one request.
    pub(crate) fn call(&mut self) -> io::Result<Duration> {
        let began = Instant::now();
        self.first.write_all(&self.request)?;
        self.first.read_exact(&mut self.response)?;
        Ok(began.elapsed())
    }
}

fn serve(
    mut client: &TcpStream,
    mut next: Option<TcpStream>,
    mut log: Option<CircularLog>,
    [mut request, mut response]: [Vec<u8>; 2],
) -> io::Result<()> {
    loop {
        client.read_exact(&mut request)?;
        if let Some(next) = &mut next {
            next.write_all(&request)?;
            next.read_exact(&mut response)?;
        }
        if let Some(log) = &mut log {
            log.append_durably(&request)?;
        }
        client.write_all(&response)?;
    }
}
