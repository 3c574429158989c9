//! Collects the settings of a server. They are the flags of `etcd`, with the same defaults and checks.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use kvorum_config::EarlyExit;

use crate::error::Error;
use crate::server::{Opened, Server};
use crate::serving::Host;

/// The settings of a [`Server`]. Environment variables are not read.
#[derive(Clone, Default)]
#[must_use = "call `start`"]
pub struct Builder {
    arguments: Vec<OsString>,
    has_temporary_directory: bool,
}

impl Server {
    /// Starts from the defaults of `etcd`: ports 2379 and 2380 of localhost, and the directory `default.etcd`.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Starts a single member for a test, on a temporary directory and free ports, and waits until it is ready.
    ///
    /// # Errors
    /// See [`Builder::start`] and [`Server::ready`].
    pub async fn temporary() -> Result<Self, Error> {
        let server = Self::builder().temporary_data_dir().free_ports().start()?;
        server.ready().await?;
        Ok(server)
    }
}

impl Builder {
    /// Sets a flag of `etcd`, such as `flag("quota-backend-bytes", "8589934592")`. Leading dashes are optional.
    pub fn flag(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        let name = name.trim_start_matches('-');
        self.has_temporary_directory &= name != "data-dir";
        let mut argument = OsString::from(format!("--{name}="));
        argument.push(value);
        self.arguments.push(argument);
        self
    }

    /// Sets the member's name.
    pub fn name(self, name: &str) -> Self {
        self.flag("name", name)
    }

    /// Sets the data directory, which is created if it is missing.
    pub fn data_dir(self, path: impl AsRef<Path>) -> Self {
        self.flag("data-dir", path.as_ref())
    }

    /// Keeps the data in a new directory that is deleted when the server is dropped.
    pub fn temporary_data_dir(mut self) -> Self {
        self.has_temporary_directory = true;
        self
    }

    /// Listens for clients on this URL, and advertises it. Port 0 picks a free port.
    pub fn client_url(self, url: &str) -> Self {
        self.flag("listen-client-urls", url)
            .flag("advertise-client-urls", url)
    }

    /// Listens for peers on this URL, and advertises it. Port 0 picks a free port.
    pub fn peer_url(self, url: &str) -> Self {
        self.flag("listen-peer-urls", url)
            .flag("initial-advertise-peer-urls", url)
    }

    /// Listens on free ports of 127.0.0.1, which change at each start.
    pub fn free_ports(self) -> Self {
        const FREE: &str = "http://127.0.0.1:0";
        self.client_url(FREE).peer_url(FREE)
    }

    /// Binds the ports, loads or creates the data, and starts the member. Blocks for that long, which includes
    /// discovery, but does not wait for a quorum: [`Server::ready`] does.
    ///
    /// # Errors
    /// [`Error::Settings`] or [`Error::Start`].
    pub fn start(mut self) -> Result<Server, Error> {
        kvorum_logging::send_lines_to_tracing();
        let temporary = self.has_temporary_directory.then(tempfile::tempdir);
        let temporary = temporary
            .transpose()
            .map_err(|error| Error::Start(error.into()))?;
        if let Some(directory) = &temporary {
            self = self.data_dir(directory.path().join("data"));
        }
        let parsed = kvorum_config::parse(&self.arguments, &[])
            .map_err(|exit| Error::Settings(describe_refusal(&exit)))?;
        let config = parsed.config;
        let refuse = |text: &str| Err(Error::Settings(text.to_owned()));
        if config.v2_proxy.is_enabled() {
            return refuse("an embedded server cannot be a proxy");
        }
        if config.plans_recovery() {
            return refuse("only the etcd binary prints a recovery plan");
        }
        if !config.config_file.is_empty() && self.arguments.len() > 1 {
            return refuse("config-file cannot be combined with other settings");
        }
        if self.arguments.iter().any(|flag| is_log_flag(flag)) {
            return refuse("log flags do not apply: an embedded server logs through `tracing`");
        }
        for line in parsed.early_lines.iter().chain(&parsed.notices) {
            line.write();
        }
        let opened = Opened::new(config, Host::Program).map_err(|error| Error::Start(error.into()));
        let mut server = opened?.serve();
        server.temporary_directory = temporary;
        Ok(server)
    }
}

fn is_log_flag(argument: &OsStr) -> bool {
    let starts_with = |prefix: &str| argument.as_encoded_bytes().starts_with(prefix.as_bytes());
    starts_with("--log-") || starts_with("--enable-log-")
}

/// Picks the cause out of what the binary would print.
fn describe_refusal(exit: &EarlyExit) -> String {
    let logged = exit.lines.last().map(|line| {
        let error = line.field_value("error").and_then(|error| error.as_str());
        error.unwrap_or(line.message())
    });
    let cause = logged.or(exit.stderr.lines().next());
    cause.unwrap_or("the flags start no member").to_owned()
}
