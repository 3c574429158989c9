//! A blocking client for HTTP/1, HTTP/2 and WebSocket that exposes responses chunk by chunk.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde_json::Value;
use tokio::runtime::Runtime;
use tungstenite::client::ClientRequestBuilder;

/// A timeout so long that only a hung server reaches it.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) trait ReadWrite: Read + Write {}

impl<T: Read + Write> ReadWrite for T {}

pub(crate) type WebSocket = tungstenite::WebSocket<Box<dyn ReadWrite>>;
pub(crate) type Headers<'a> = &'a [(&'a str, &'a str)];

/// Uses HTTP/1 with a new connection for each request, or one HTTP/2 connection for all.
pub(crate) struct GatewayClient {
    port: u16,
    tls: Option<ClientConfig>,
    pub(crate) http2: Option<Http2Connection>,
}

impl GatewayClient {
    pub(crate) fn http1(port: u16, tls: Option<ClientConfig>) -> Self {
        Self {
            port,
            tls,
            http2: None,
        }
    }

    pub(crate) fn http2(port: u16, tls: ClientConfig) -> Self {
        let http2 = Some(Http2Connection::connect(port, tls.clone()));
        Self {
            port,
            tls: Some(tls),
            http2,
        }
    }

    /// Makes a unary call that must succeed.
    pub(crate) fn post_expecting_ok(&self, path: &str, body: &str) -> Value {
        let mut response = self.post(path, body);
        let json = response.next_json();
        assert_eq!(response.status, 200, "{path}: {json}");
        json
    }

    pub(crate) fn post(&self, path: &str, body: &str) -> StreamingResponse {
        self.request("POST", path, &[], body)
    }

    pub(crate) fn request(
        &self,
        method: &str,
        path: &str,
        headers: Headers<'_>,
        body: &str,
    ) -> StreamingResponse {
        if let Some(http2) = &self.http2 {
            let (response, mut upload) = http2.start_request(method, path, headers);
            upload
                .send_data(body.to_owned().into(), true)
                .expect("an open stream");
            return http2.wait_for_response(response);
        }
        let mut head = format!(
            "{method} {path} HTTP/1.1\r\nContent-Length: {}\r\n",
            body.len()
        );
        let mut fields = BTreeMap::from([("Host", "127.0.0.1")]);
        fields.extend(headers.iter().copied());
        for (name, value) in fields {
            head += &format!("{name}: {value}\r\n");
        }
        let mut socket = self.connect();
        socket
            .write_all(format!("{head}\r\n{body}").as_bytes())
            .expect("the server reads the request");
        StreamingResponse::read_http1(socket, method != "HEAD")
    }

    /// Opens a WebSocket, or describes why the handshake failed.
    pub(crate) fn open_websocket(
        &self,
        path: &str,
        headers: Headers<'_>,
    ) -> Result<WebSocket, String> {
        let uri = format!("ws://127.0.0.1{path}").parse().expect("a URI");
        let mut request = ClientRequestBuilder::new(uri);
        for (name, value) in headers {
            request = request.with_header(*name, *value);
        }
        match tungstenite::client(request, self.connect()) {
            Ok((socket, _)) => Ok(socket),
            Err(error) => Err(error.to_string()),
        }
    }

    pub(crate) fn connect_tcp(&self) -> TcpStream {
        let socket = TcpStream::connect(("127.0.0.1", self.port)).expect("a connection");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        socket.set_nodelay(true).expect("a TCP socket");
        socket
    }

    fn connect(&self) -> Box<dyn ReadWrite> {
        let Some(config) = self.tls.clone() else {
            return Box::new(self.connect_tcp());
        };
        let session = ClientConnection::new(Arc::new(config), server_name()).expect("a session");
        Box::new(StreamOwned::new(session, self.connect_tcp()))
    }
}

fn server_name() -> ServerName<'static> {
    ServerName::try_from("127.0.0.1").expect("an address")
}

/// Sends a text message and returns the next message of the server.
pub(crate) fn send_and_receive(socket: &mut WebSocket, request: &str) -> Value {
    socket.send(request.into()).expect("an open socket");
    receive_json(socket)
}

pub(crate) fn receive_json(socket: &mut WebSocket) -> Value {
    let message = socket.read().expect("a message");
    assert!(message.is_text(), "{message:?}");
    serde_json::from_slice(&message.into_data()).expect("JSON")
}

#[derive(Clone)]
pub(crate) struct Http2Connection {
    runtime: Rc<Runtime>,
    sender: SendRequest<Bytes>,
}

impl Http2Connection {
    fn connect(port: u16, mut tls: ClientConfig) -> Self {
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        let connect = async {
            let socket = tokio::net::TcpStream::connect(("127.0.0.1", port)).await?;
            socket.set_nodelay(true)?;
            let connector = tokio_rustls::TlsConnector::from(Arc::new(tls));
            let socket = connector.connect(server_name(), socket).await?;
            // Streams that a test does not read must not block the others.
            let mut builder = h2::client::Builder::new();
            let (sender, connection) = builder
                .initial_connection_window_size(1 << 30)
                .handshake(socket)
                .await?;
            tokio::spawn(connection);
            anyhow::Ok(sender)
        };
        let sender = runtime.block_on(connect).expect("a connection");
        Self {
            runtime: Rc::new(runtime),
            sender,
        }
    }

    /// Starts a request. Its data is sent while the client waits for any response.
    pub(crate) fn start_request(
        &self,
        method: &str,
        path: &str,
        headers: Headers<'_>,
    ) -> (ResponseFuture, SendStream<Bytes>) {
        let mut request = http::Request::builder()
            .method(method)
            .uri(format!("https://127.0.0.1{path}"));
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        let request = request.body(()).expect("a request");
        let mut sender = self
            .block_on_with_timeout(self.sender.clone().ready())
            .expect("a connection");
        sender.send_request(request, false).expect("a stream")
    }

    pub(crate) fn wait_for_response(&self, response: ResponseFuture) -> StreamingResponse {
        let (head, mut body) = self
            .block_on_with_timeout(response)
            .expect("a response")
            .into_parts();
        let headers = head
            .headers
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_str().expect("text").to_owned()));
        let client = self.clone();
        StreamingResponse {
            status: head.status.as_u16(),
            headers: headers.collect(),
            chunks: Box::new(std::iter::from_fn(move || client.next_chunk(&mut body))),
            unread: Vec::new(),
        }
    }

    fn next_chunk(&self, body: &mut RecvStream) -> Option<Vec<u8>> {
        let data = self
            .block_on_with_timeout(body.data())?
            .expect("a complete body");
        body.flow_control()
            .release_capacity(data.len())
            .expect("received data");
        Some(data.into())
    }

    fn block_on_with_timeout<T>(&self, future: impl Future<Output = T>) -> T {
        let limited = async { tokio::time::timeout(TIMEOUT, future).await };
        self.runtime.block_on(limited).expect("the server responds")
    }
}

/// A response whose body is read on demand. Dropping it cancels the request.
pub(crate) struct StreamingResponse {
    pub(crate) status: u16,
    headers: BTreeMap<String, String>,
    pub(crate) chunks: Box<dyn Iterator<Item = Vec<u8>>>,
    unread: Vec<u8>,
}

impl StreamingResponse {
    /// Reads the head of an HTTP/1 response.
    pub(crate) fn read_http1(socket: impl Read + 'static, has_body: bool) -> Self {
        let mut reader = BufReader::new(socket);
        let status = read_line(&mut reader)[9..12].parse().expect("a status");
        let mut headers = BTreeMap::new();
        while let Some((name, value)) = read_line(&mut reader).split_once(": ") {
            headers.insert(name.to_lowercase(), value.to_owned());
        }
        let length = headers
            .get("content-length")
            .map(|text| text.parse().expect("a length"));
        let chunks: Box<dyn Iterator<Item = Vec<u8>>> = match length {
            _ if !has_body => Box::new(std::iter::empty()),
            Some(length) => Box::new(std::iter::once(read_bytes(&mut reader, length))),
            None => Box::new(std::iter::from_fn(move || read_chunk(&mut reader))),
        };
        Self {
            status,
            headers,
            chunks: Box::new(chunks.fuse()),
            unread: Vec::new(),
        }
    }

    /// Returns a response header. `name` must be in lower case.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// The next line of the body, with its line feed if it has one.
    pub(crate) fn next_line(&mut self) -> Option<String> {
        let mut line = Vec::new();
        loop {
            let taken = (&self.unread[..])
                .read_until(b'\n', &mut line)
                .expect("bytes in memory");
            self.unread.drain(..taken);
            if !line.ends_with(b"\n")
                && let Some(chunk) = self.chunks.next()
            {
                self.unread = chunk;
            } else {
                return (!line.is_empty()).then(|| String::from_utf8(line).expect("UTF-8"));
            }
        }
    }

    pub(crate) fn next_json(&mut self) -> Value {
        let line = self.next_line().expect("another line");
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"))
    }
}

fn read_chunk(reader: &mut impl BufRead) -> Option<Vec<u8>> {
    let length = usize::from_str_radix(&read_line(reader), 16).expect("a chunk size");
    let chunk = read_bytes(reader, length);
    read_line(reader);
    (length > 0).then_some(chunk)
}

fn read_line(reader: &mut impl BufRead) -> String {
    reader
        .lines()
        .next()
        .expect("an open connection")
        .expect("the server responds")
}

fn read_bytes(reader: &mut impl Read, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    reader.read_exact(&mut bytes).expect("a complete body");
    bytes
}
