//! Load on the JSON gateway: HTTP/1.1 keep-alive connections, each with one request in flight.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::keys::{self, Dice, KeySpace};
use crate::poller::Poller;
use crate::tally::{Tally, Window};
use crate::target::Target;

const READ_BUFFER_BYTES: usize = 64 * 1024;
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Connects, and returns the job that runs the workload.
pub(crate) fn open(
    workload: JsonWorkload,
    connection_count: usize,
    target: &Target,
) -> Result<impl FnOnce(Window, &AtomicU64) -> Result<Tally> + use<>> {
    let poller = Poller::new()?;
    let mut connections = Vec::new();
    for place in 0..connection_count {
        let socket = TcpStream::connect(target.of(place)?.address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        poller.add(&socket, place)?;
        let reader = BufReader::with_capacity(READ_BUFFER_BYTES, socket);
        connections.push(Connection {
            reader,
            line: String::new(),
            sent: Instant::now(),
        });
    }
    Ok(move |window: Window, progress: &AtomicU64| {
        let (mut tally, mut dice) = (Tally::default(), Dice::new(1));
        let (mut ready, mut body) = (Vec::new(), String::new());
        for connection in &mut connections {
            connection.send(workload.pick(&mut dice))?;
        }
        while let Some(left) = window.until.checked_duration_since(Instant::now()) {
            poller.wait(left, &mut ready)?;
            for &place in &ready {
                let connection = &mut connections[place];
                connection.receive(&mut body)?;
                let now = Instant::now();
                workload.check(&body)?;
                if window.holds(now) {
                    tally.latencies.add(now - connection.sent);
                }
                progress.fetch_add(1, Ordering::Relaxed);
                connection.send(workload.pick(&mut dice))?;
            }
        }
        Ok(tally)
    })
}

/// Requests that are encoded before the run, and what their responses must contain.
pub(crate) struct JsonWorkload {
    requests: Vec<String>,
    pairs: usize,
    pair_bytes_min: usize,
}

impl JsonWorkload {
    pub(crate) fn put(keys: KeySpace) -> Self {
        let value = BASE64_STANDARD.encode(keys.value());
        let body =
            |number| json!({ "key": BASE64_STANDARD.encode(keys.key(number)), "value": value });
        Self::new("put", (0..keys.count).map(body), 0, keys)
    }

    pub(crate) fn range(keys: KeySpace) -> Self {
        let body = |number| json!({ "key": BASE64_STANDARD.encode(keys.key(number)) });
        Self::new("range", (0..keys.count).map(body), 1, keys)
    }

    pub(crate) fn list(keys: KeySpace) -> Self {
        let [key, end] = [keys.key(0), keys::range_end()].map(|key| BASE64_STANDARD.encode(key));
        let body = json!({ "key": key, "range_end": end });
        Self::new("range", std::iter::once(body), keys.count as usize, keys)
    }

    fn new(
        method: &str,
        bodies: impl Iterator<Item = Value>,
        pairs: usize,
        keys: KeySpace,
    ) -> Self {
        let requests = bodies.map(|body| {
            let body = body.to_string();
            format!(
                "POST /v3/kv/{method} HTTP/1.1\r\nHost: localhost\r\nAccept: */*\r\n\
                 Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            )
        });
        Self {
            requests: requests.collect(),
            pairs,
            pair_bytes_min: keys.value_bytes,
        }
    }

    fn pick(&self, dice: &mut Dice) -> &str {
        &self.requests[dice.below(self.requests.len() as u64) as usize]
    }

    /// Counts objects instead of parsing, which would cost more than the server spends.
    fn check(&self, body: &str) -> Result<()> {
        // The response itself, its header, and one for each pair.
        let is_complete = body.matches('}').count() == 2 + self.pairs;
        ensure!(
            is_complete && body.len() > self.pairs * self.pair_bytes_min,
            "expected {} pairs, got {body:.200}",
            self.pairs
        );
        Ok(())
    }
}

struct Connection {
    reader: BufReader<TcpStream>,
    line: String,
    sent: Instant,
}

impl Connection {
    fn send(&mut self, request: &str) -> Result<()> {
        self.sent = Instant::now();
        Ok(self.reader.get_mut().write_all(request.as_bytes())?)
    }

    /// Reads a response that has begun to arrive.
    fn receive(&mut self, body: &mut String) -> Result<()> {
        let status = self.read_line()?;
        ensure!(
            status == "HTTP/1.1 200 OK",
            "the server answered {status:?}"
        );
        let mut length = None;
        while let Some((name, value)) = self.read_line()?.split_once(": ") {
            if name.eq_ignore_ascii_case("content-length") {
                length = Some(value.parse()?);
            }
        }
        body.clear();
        if let Some(length) = length {
            (&mut self.reader).take(length).read_to_string(body)?;
            return Ok(());
        }
        loop {
            let length = u64::from_str_radix(self.read_line()?, 16)?;
            (&mut self.reader).take(length).read_to_string(body)?;
            self.read_line()?;
            if length == 0 {
                return Ok(());
            }
        }
    }

    fn read_line(&mut self) -> Result<&str> {
        self.line.clear();
        self.reader.read_line(&mut self.line)?;
        Ok(self.line.trim_end())
    }
}
