//! A bucket in memory, whose objects and replies a test can change at will. It ignores signatures.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use kvorum_e2e::peers::ServerUnderTest::Kvorum;

use super::setup::Site;

/// Even a small backup then has several pages.
const PAGE_KEYS: usize = 3;

pub(super) struct Request {
    pub(super) method: String,
    /// Empty for a listing.
    pub(super) key: String,
    pub(super) query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
}

impl Request {
    pub(super) fn is_listing(&self) -> bool {
        self.query.contains_key("list-type")
    }

    pub(super) fn is_read(&self) -> bool {
        ["GET", "HEAD"].contains(&&*self.method) && !self.is_listing()
    }
}

pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) headers: String,
    pub(super) body: Vec<u8>,
    /// The connection ends this many bytes before the announced length.
    pub(super) unsent: usize,
}

impl Reply {
    pub(super) fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self {
            status,
            headers: String::new(),
            body: body.into(),
            unsent: 0,
        }
    }

    pub(super) fn error(status: u16, code: &str) -> Self {
        let text = format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code></Error>");
        Self::new(status, text)
    }
}

type Rule = Box<dyn FnMut(&Request, &mut Reply) + Send>;

#[derive(Default)]
pub(super) struct Bucket {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    /// Keys that listings leave out.
    pub(super) hidden: BTreeSet<String>,
    rule: Option<Rule>,
}

#[derive(Clone, Default)]
pub(super) struct MockS3(Arc<Mutex<Bucket>>);

impl MockS3 {
    /// Starts the server, and prepares a single member that ships to it.
    pub(super) fn with_site() -> Option<(Self, Site)> {
        let (s3, mut site) = (Self::default(), Site::new(&[Kvorum], None)?);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let server = s3.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let server = server.clone();
                thread::spawn(move || server.serve(client));
            }
        });
        site.url = "s3://b/prod".to_owned();
        site.cluster
            .add_flags(0, &["--kvorum-backup-url", &site.url]);
        for (name, value) in [
            ("AWS_ENDPOINT_URL", &*endpoint),
            ("AWS_METADATA_ENDPOINT", &endpoint),
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
        ] {
            site.cluster.set_variable(0, name, value);
            site.variables.push((name.into(), value.into()));
        }
        Some((s3, site))
    }

    pub(super) fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.0.lock().expect("no thread panics")
    }

    /// The rule gets each request after it has taken effect, and may change the reply.
    pub(super) fn set_rule(&self, rule: impl FnMut(&Request, &mut Reply) + Send + 'static) {
        self.bucket().rule = Some(Box::new(rule));
    }

    fn serve(&self, mut client: TcpStream) -> io::Result<()> {
        let (mut reader, mut head) = (BufReader::new(client.try_clone()?), String::new());
        while reader.read_line(&mut head)? > 2 {}
        let request = parse_head(&head).ok_or(io::ErrorKind::InvalidData)?;
        let length = request.headers.get("content-length");
        let mut body = vec![0; length.map_or(0, |it| it.parse().expect("a length"))];
        reader.read_exact(&mut body)?;
        let mut bucket = self.bucket();
        let mut reply = bucket.answer(&request, body);
        if let Some(rule) = &mut bucket.rule {
            rule(&request, &mut reply);
        }
        drop(bucket);
        let (status, headers, length) = (reply.status, reply.headers, reply.body.len());
        write!(
            client,
            "HTTP/1.1 {status} Mock\r\nconnection: close\r\netag: e\r\ncontent-length: {length}\r\n\
             last-modified: Wed, 01 Jan 2020 00:00:00 GMT\r\n{headers}\r\n"
        )?;
        match request.method == "HEAD" {
            true => Ok(()),
            false => client.write_all(&reply.body[..length - reply.unsent]),
        }
    }
}

impl Bucket {
    fn answer(&mut self, request: &Request, body: Vec<u8>) -> Reply {
        if request.is_listing() {
            return Reply::new(200, self.list(&request.query));
        } else if request.method == "PUT" {
            self.objects.insert(request.key.clone(), body);
            return Reply::new(200, "");
        }
        let Some(object) = self.objects.get(&request.key) else {
            return Reply::error(404, "NoSuchKey");
        };
        let range = (request.headers.get("range"))
            .and_then(|it| it.strip_prefix("bytes=")?.split_once('-'));
        let Some((first, last)) = range else {
            return Reply::new(200, object.clone());
        };
        let [first, last] = [first, last].map(|it| it.parse().unwrap_or(usize::MAX));
        let (size, last) = (object.len(), last.min(object.len() - 1));
        Reply {
            headers: format!("content-range: bytes {first}-{last}/{size}\r\n"),
            ..Reply::new(206, &object[first..=last])
        }
    }

    fn list(&self, query: &BTreeMap<String, String>) -> String {
        let get = |name| query.get(name).map(String::as_str);
        let prefix = get("prefix").unwrap_or_default();
        let after = (get("continuation-token").or(get("start-after"))).unwrap_or_default();
        let keys = self.objects.keys().filter(|it| !self.hidden.contains(*it));
        let names = BTreeSet::from_iter(keys.filter_map(|key| {
            let slash = key
                .strip_prefix(prefix)?
                .find('/')
                .filter(|_| get("delimiter").is_some());
            Some(slash.map_or(&**key, |at| &key[..=prefix.len() + at])).filter(|it| *it > after)
        }));
        let mut page = match names
            .iter()
            .nth(PAGE_KEYS - 1)
            .filter(|_| names.len() > PAGE_KEYS)
        {
            Some(last) => format!(
                "<IsTruncated>true</IsTruncated><NextContinuationToken>{last}</NextContinuationToken>"
            ),
            None => "<IsTruncated>false</IsTruncated>".to_owned(),
        };
        for name in names.iter().take(PAGE_KEYS) {
            page += &match self.objects.get(*name).map(Vec::len) {
                Some(size) => format!(
                    "<Contents><Key>{name}</Key><Size>{size}</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"
                ),
                None => format!("<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"),
            };
        }
        format!("<ListBucketResult>{page}</ListBucketResult>")
    }
}

fn parse_head(head: &str) -> Option<Request> {
    let mut lines = head.lines();
    let mut words = lines.next()?.split(' ');
    let (method, target) = (words.next()?, words.next()?);
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    // Our names need no other escape.
    let pairs = query.split('&').filter_map(|it| it.split_once('='));
    let headers = lines.filter_map(|it| it.split_once(": "));
    Some(Request {
        method: method.to_owned(),
        key: path.strip_prefix("/b/").unwrap_or_default().to_owned(),
        query: pairs
            .map(|(name, value)| (name.to_owned(), value.replace("%2F", "/")))
            .collect(),
        headers: headers
            .map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()))
            .collect(),
    })
}
