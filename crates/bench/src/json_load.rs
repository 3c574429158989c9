//! Load on the JSON gateway or the v2 API: HTTP/1.1 keep-alive connections, each with one request in flight.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::endpoint::ServerEndpoint;
use crate::keys::{self, KeySpace, XorshiftRng};
use crate::poller::Poller;
use crate::tally::{MeasurementWindow, RunStats};
use crate::target::TargetServers;

const READ_BUFFER_BYTES: usize = 64 * 1024;
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Connects, and returns the job that runs the workload.
pub(crate) fn connect_job(
    workload: JsonWorkload,
    connection_count: usize,
    target: &TargetServers,
) -> Result<impl FnOnce(MeasurementWindow, &AtomicU64) -> Result<RunStats> + use<>> {
    let poller = Poller::new()?;
    let mut connections = Vec::new();
    for index in 0..connection_count {
        let connection = Http1Connection::open(target.endpoint_for_connection(index)?)?;
        poller.register(connection.reader.get_ref(), index)?;
        connections.push(connection);
    }
    Ok(move |window: MeasurementWindow, progress: &AtomicU64| {
        let (mut tally, mut rng) = (RunStats::default(), XorshiftRng::new(1));
        let (mut ready, mut body) = (Vec::new(), String::new());
        for connection in &mut connections {
            connection.send(workload.random_request(&mut rng))?;
        }
        while let Some(left) = window.until.checked_duration_since(Instant::now()) {
            poller.wait(left, &mut ready)?;
            for &index in &ready {
                let connection = &mut connections[index];
                connection.read_response(&mut body)?;
                let now = Instant::now();
                workload.check_response(&body)?;
                if window.contains(now) {
                    tally.latencies.record(now - connection.sent);
                }
                progress.fetch_add(1, Ordering::Relaxed);
                connection.send(workload.random_request(&mut rng))?;
            }
        }
        Ok(tally)
    })
}

/// Creates v2 nodes in the directory `/bench`.
pub(crate) fn preload_v2_nodes(keys: KeySpace, endpoint: &ServerEndpoint) -> Result<()> {
    const CONNECTIONS: usize = 128;
    let connections = (0..CONNECTIONS).map(|_| Http1Connection::open(endpoint));
    let mut connections = connections.collect::<Result<Vec<_>>>()?;
    let mut body = String::new();
    for requests in JsonWorkload::v2_put(keys).requests.chunks(CONNECTIONS) {
        for (connection, request) in connections.iter_mut().zip(requests) {
            connection.send(request)?;
        }
        for connection in &mut connections[..requests.len()] {
            connection.read_response(&mut body)?;
        }
    }
    Ok(())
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

    /// Overwrites existing nodes, so each response has a previous node.
    pub(crate) fn v2_put(keys: KeySpace) -> Self {
        let body = format!("value={}", "v".repeat(keys.value_bytes));
        let requests = (0..keys.count).map(|number| {
            format!(
                "PUT /v2/keys/bench/{number} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\
                 Content-Type: application/x-www-form-urlencoded\r\n\r\n{body}",
                body.len()
            )
        });
        Self {
            requests: requests.collect(),
            pairs: 1,
            pair_bytes_min: keys.value_bytes,
        }
    }

    pub(crate) fn v2_list(keys: KeySpace) -> Self {
        Self {
            requests: vec!["GET /v2/keys/bench HTTP/1.1\r\nHost: localhost\r\n\r\n".to_owned()],
            pairs: keys.count as usize,
            pair_bytes_min: keys.value_bytes,
        }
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

    pub(crate) fn first_request(&self) -> &str {
        &self.requests[0]
    }

    fn random_request(&self, rng: &mut XorshiftRng) -> &str {
        &self.requests[rng.next_below(self.requests.len() as u64) as usize]
    }

    /// Validates a JSON response by counting its objects. Parsing would cost more CPU than the server spends.
    fn check_response(&self, body: &str) -> Result<()> {
        // Expect one JSON object for the response, one for its header, and one per key-value pair.
        let is_complete = body.matches('}').count() == 2 + self.pairs;
        ensure!(
            is_complete,
            "the server's JSON response does not hold exactly {} key-value pairs: {body:.200}",
            self.pairs
        );
        ensure!(
            body.len() > self.pairs * self.pair_bytes_min,
            "the server's JSON response is too short to hold {} values: {body:.200}",
            self.pairs
        );
        Ok(())
    }
}

pub(crate) struct Http1Connection {
    reader: BufReader<TcpStream>,
    line: String,
    sent: Instant,
}

impl Http1Connection {
    pub(crate) fn open(endpoint: &ServerEndpoint) -> Result<Self> {
        let address = endpoint.address;
        let socket =
            TcpStream::connect(address).with_context(|| format!("cannot connect to {address}"))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        Ok(Self {
            reader: BufReader::with_capacity(READ_BUFFER_BYTES, socket),
            line: String::new(),
            sent: Instant::now(),
        })
    }

    pub(crate) fn send(&mut self, request: &str) -> Result<()> {
        self.sent = Instant::now();
        Ok(self.reader.get_mut().write_all(request.as_bytes())?)
    }

    /// Reads a response that has begun to arrive.
    pub(crate) fn read_response(&mut self, body: &mut String) -> Result<()> {
        body.clear();
        match self.read_head()? {
            Some(length) => _ = (&mut self.reader).take(length).read_to_string(body)?,
            None => while self.read_chunk(body)? {},
        }
        Ok(())
    }

    /// Returns the length of the body, or `None` if it comes in chunks.
    pub(crate) fn read_head(&mut self) -> Result<Option<u64>> {
        let status = self.read_line()?;
        ensure!(
            matches!(status, "HTTP/1.1 200 OK" | "HTTP/1.1 201 Created"),
            "the server answered a JSON API request with {status:?}, expected HTTP status 200 or 201"
        );
        let mut length = None;
        while let Some((name, value)) = self.read_line()?.split_once(": ") {
            if name.eq_ignore_ascii_case("content-length") {
                length = Some(
                    value
                        .parse()
                        .context("the server's HTTP response has an invalid Content-Length")?,
                );
            }
        }
        Ok(length)
    }

    /// Appends the next chunk to `body`. Returns false at the end of the response.
    pub(crate) fn read_chunk(&mut self, body: &mut String) -> Result<bool> {
        let length = u64::from_str_radix(self.read_line()?, 16)
            .context("the server's HTTP response has an invalid chunk size")?;
        (&mut self.reader).take(length).read_to_string(body)?;
        self.read_line()?;
        Ok(length > 0)
    }

    fn read_line(&mut self) -> Result<&str> {
        self.line.clear();
        self.reader
            .read_line(&mut self.line)
            .context("cannot read the server's HTTP response")?;
        Ok(self.line.trim_end())
    }
}
