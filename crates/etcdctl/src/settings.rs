//! Builds the client and the printer from global flags and environment variables.
//!
//! Each flag can also be set as `ETCDCTL_<NAME>`. Setting both is ambiguous and therefore an error.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/global.go`; `pkg/flags/flag.go`.

use std::time::Duration;

use kvorum_client::{Client, Config, Credentials, Error, Tls, TlsOptions, discover};

use crate::failure::{self, connection_failure, from_client_error};
use crate::output::{OutputFormat, Printer};
use crate::password::split_or_prompt_password;
use kvorum_cli::failure::{BAD_ARGS, BAD_CONNECTION, ERROR, log_json, refuse};
use kvorum_cli::line::{FlagValue, ParsedArgs};
use kvorum_cli::{CommandError, go, input};
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::list;

const ENV_PREFIX: &str = "ETCDCTL_";
/// Environment variables that `watch` reads, although they do not correspond to flags.
const WATCH_ENV_VARS: [&str; 2] = ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];
/// How long a command that has no timeout in etcd waits for one response, unless `--command-timeout` is set.
/// It outlasts a request that was lost with a failed leader.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const OUTAGE_CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Flags that name TLS files. Passing an empty value to them is an error.
const TLS_FILE_FLAGS: [&str; 3] = ["cert", "key", "cacert"];

/// Connection and output settings shared by all commands that contact a server.
#[derive(Clone)]
pub(crate) struct GlobalSettings {
    config: Config,
    command_timeout: Duration,
    is_command_timeout_set: bool,
    pub(crate) printer: Printer,
}

impl GlobalSettings {
    /// Builds the settings from the global flags and `ETCDCTL_*` environment variables.
    ///
    /// # Errors
    /// A flag conflicts with an environment variable, a setting is invalid, or endpoint discovery fails.
    pub(crate) async fn from_flags_and_env(
        line: &mut ParsedArgs,
        is_watch: bool,
    ) -> Result<Self, CommandError> {
        Self::load(line, is_watch, false).await
    }

    /// Like [`Self::from_flags_and_env`], for the commands that also take `-w yaml`. All others refuse that format before
    /// they do anything, as etcd's do.
    pub(crate) async fn allowing_yaml(
        line: &mut ParsedArgs,
        is_watch: bool,
    ) -> Result<Self, CommandError> {
        Self::load(line, is_watch, true).await
    }

    async fn load(
        line: &mut ParsedArgs,
        is_watch: bool,
        allows_yaml: bool,
    ) -> Result<Self, CommandError> {
        set_flags_from_env_vars(line, is_watch)?;
        if line.bool_flag("debug") {
            print_global_flags(line);
        }
        let mut config = Config::new(resolve_endpoints(line).await?);
        config.dial_timeout = line.duration_flag("dial-timeout");
        config.keep_alive_time = line.duration_flag("keepalive-time");
        config.keep_alive_timeout = line.duration_flag("keepalive-timeout");
        let limit = |name, default| match usize::try_from(line.int_flag(name)) {
            Ok(0) | Err(_) => default,
            Ok(limit) => limit,
        };
        config.request_bytes_max = limit("max-request-bytes", config.request_bytes_max);
        config.response_bytes_max = limit("max-recv-bytes", config.response_bytes_max);
        let secure = ClientTlsFlags::from_flags(line)?;
        config.credentials = credentials_from_flags(line).await?;
        let is_yaml = allows_yaml && line.string_flag("write-out") == "yaml";
        let format = match is_yaml {
            true => OutputFormat::Simple,
            false => OutputFormat::from_flag(line)?,
        };
        // An invalid output format is reported before TLS errors.
        config.tls = secure.load_tls_config()?;
        Ok(Self {
            config,
            command_timeout: line.duration_flag("command-timeout"),
            is_command_timeout_set: line.is_flag_set("command-timeout"),
            printer: Printer {
                format,
                is_yaml,
                hex: line.bool_flag("hex"),
                values_only: false,
            },
        })
    }

    /// Leaves the limit on requests to the server, which may have raised it, unless `--max-request-bytes` is set.
    pub(crate) fn without_default_request_limit(mut self, line: &ParsedArgs) -> Self {
        if line.int_flag("max-request-bytes") <= 0 {
            self.config.request_bytes_max = i32::MAX as usize;
        }
        self
    }

    pub(crate) fn endpoints(&self) -> &[String] {
        &self.config.endpoints
    }

    /// Creates a client that has neither connected nor logged in.
    ///
    /// # Errors
    /// An endpoint is invalid.
    pub(crate) fn new_client(&self) -> Result<Client, CommandError> {
        Client::new(&self.config).map_err(|error| match error {
            Error::NoEndpoints => failure::client_error_with_code(BAD_CONNECTION, &error),
            _ => failure::client_error_with_code(BAD_ARGS, &error),
        })
    }

    /// Logs in, if there is a password, and returns a client for calls limited by `--command-timeout`.
    pub(crate) async fn log_in(&self, client: &Client) -> Result<Client, Error> {
        let limit = match self.config.dial_timeout {
            Duration::ZERO => self.command_timeout,
            limit => limit,
        };
        client.with_timeout(limit).authenticate().await?;
        Ok(client.with_timeout(self.command_timeout))
    }

    /// Connects for calls that may wait indefinitely. The wait for this first connection is limited.
    ///
    /// # Errors
    /// An endpoint is invalid, none responds, or authentication fails.
    pub(crate) async fn connect_without_timeout(&self) -> Result<Client, CommandError> {
        let client = self.new_client()?;
        self.log_in(&client).await.map_err(connection_failure)?;
        let connected = self.wait_for_connection(&client).await;
        connected.map_err(connection_failure)?;
        Ok(client)
    }

    /// Connects for calls that have no timeout in etcd, and may take longer than the default of
    /// `--command-timeout`. Only the time without progress counts.
    ///
    /// # Errors
    /// See [`GlobalSettings::connect_without_timeout`].
    pub(crate) async fn connect_with_response_timeout(&self) -> Result<Client, CommandError> {
        let client = self.connect_without_timeout().await?;
        Ok(client.with_timeout(self.response_timeout()).for_transfers())
    }

    /// Connects for calls limited by `--command-timeout`.
    ///
    /// # Errors
    /// An endpoint is invalid or authentication fails.
    pub(crate) async fn connect_with_timeout(&self) -> Result<Client, CommandError> {
        let client = self.new_client()?;
        self.log_in(&client).await.map_err(connection_failure)
    }

    /// Like [`Self::connect_with_timeout`], for a command that may move much data. Unless the user has set
    /// `--command-timeout`, only the time without progress counts.
    ///
    /// # Errors
    /// An endpoint is invalid or authentication fails.
    pub(crate) async fn connect_for_keys(&self) -> Result<Client, CommandError> {
        let client = self.connect_with_timeout().await?;
        Ok(match self.is_command_timeout_set {
            true => client,
            false => client.for_transfers(),
        })
    }

    /// Connects with the same settings, except for endpoint, TLS and credentials.
    ///
    /// # Errors
    /// See [`GlobalSettings::connect_without_timeout`]. Also fails if a TLS file is invalid.
    pub(crate) async fn connect_to_other_cluster(
        &self,
        endpoint: &str,
        secure: &ClientTlsFlags,
        credentials: Option<Credentials>,
    ) -> Result<Client, CommandError> {
        let mut settings = self.for_endpoint(endpoint);
        settings.config.tls = secure.load_tls_config()?;
        settings.config.credentials = credentials;
        settings.connect_without_timeout().await
    }

    /// Runs one step of a long-running command, such as creating its session, within the limits of
    /// [`GlobalSettings::connect_with_response_timeout`].
    pub(crate) async fn limit_step<T>(
        &self,
        client: &Client,
        method: &'static str,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.wait_for_connection(client).await?;
        let client = client.with_timeout(self.response_timeout());
        client.within_timeout(method, step).await
    }

    /// Waits until the cluster answers a read, for commands whose own calls have no timeout.
    pub(crate) async fn wait_for_service(&self, client: &Client) -> Result<(), CommandError> {
        let request = RangeRequest::for_key("health".into());
        let read = async {
            // A refusal, such as "permission denied", is an answer too.
            let _ = client.range(&request).await;
            Ok(())
        };
        let answered = self.limit_step(client, "/etcdserverpb.KV/Range", read);
        answered.await.map_err(connection_failure)
    }

    pub(crate) async fn wait_for_connection(&self, client: &Client) -> Result<(), Error> {
        client.with_timeout(self.connect_timeout()).connect().await
    }

    /// Logs one warning per outage, for commands that wait through an outage and would otherwise seem to hang.
    pub(crate) fn warn_while_disconnected(&self, client: &Client) {
        let (client, interval) = (client.clone(), self.connect_timeout());
        tokio::spawn(async move {
            let mut was_disconnected = false;
            loop {
                tokio::time::sleep(interval.max(OUTAGE_CHECK_INTERVAL_MIN)).await;
                let error = client.connection_error();
                if let (Some(error), false) = (&error, was_disconnected) {
                    let message = "lost the connection to the cluster; still trying";
                    log_json("warn", message, &[("error", error)]);
                }
                was_disconnected = error.is_some();
            }
        });
    }

    /// A short command keeps dialing until its timeout, so a long one does too.
    pub(crate) fn connect_timeout(&self) -> Duration {
        self.config.dial_timeout.max(self.command_timeout)
    }

    pub(crate) fn response_timeout(&self) -> Duration {
        self.explicit_command_timeout().unwrap_or(RESPONSE_TIMEOUT)
    }

    /// The value of `--command-timeout`, if the flag or its variable is set.
    pub(crate) fn explicit_command_timeout(&self) -> Option<Duration> {
        self.is_command_timeout_set.then_some(self.command_timeout)
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// The same settings for one endpoint.
    pub(crate) fn for_endpoint(&self, endpoint: &str) -> Self {
        self.for_endpoints(vec![endpoint.to_owned()])
    }

    pub(crate) fn for_endpoints(&self, endpoints: Vec<String>) -> Self {
        let mut settings = self.clone();
        settings.config.endpoints = endpoints;
        settings
    }
}

/// Whether the variables come from the file that `etcdutl init` writes. They then only stand in for missing flags.
pub(crate) fn are_variables_defaults() -> bool {
    setting_from_variable("KVORUM_ETCDCTL_DEFAULTS").trim_ascii() == b"true"
}

/// Returns a variable without its comment, or an empty value if it is unset.
pub(crate) fn setting_from_variable(name: &str) -> Vec<u8> {
    let value = kvorum_proto::comment::read_variable(name);
    value.unwrap_or_default().into_encoded_bytes()
}

fn env_var_name(flag: &str) -> String {
    ENV_PREFIX.to_owned() + &flag.to_uppercase().replace('-', "_")
}

fn set_flags_from_env_vars(line: &mut ParsedArgs, is_watch: bool) -> Result<(), CommandError> {
    let mut known: Vec<String> = Vec::new();
    let mut shadowed = Vec::new();
    for flag in line.known_flags().to_vec() {
        if crate::flags::READ_FLAGS.contains(&flag.name) {
            continue;
        }
        let name = env_var_name(flag.name);
        // Passwords may be any text, and so may the keys in a command's own flags.
        let is_global = crate::flags::GLOBAL_FLAGS
            .iter()
            .any(|it| it.name == flag.name);
        let mut value = match is_global && !flag.is_secret {
            true => setting_from_variable(&name),
            false => input::env_var(&name),
        };
        // A shell keeps the CR of a file with Windows line ends.
        value.pop_if(|last| *last == b'\r' && !flag.is_secret);
        if line.is_flag_set(flag.name) {
            shadowed.push(name);
            continue;
        }
        known.push(name.clone());
        if value.is_empty() {
            continue;
        }
        if let Err(error) = line.set_flag(flag, &value) {
            // Ignoring a non-UTF-8 variable could silently select the wrong endpoint or user.
            if str::from_utf8(&value).is_err() {
                return Err(CommandError::error(format!(
                    "invalid environment variable {name}: {error}"
                )));
            }
            let fields = [
                ("environment-variable", name.as_str()),
                ("error", error.as_str()),
            ];
            log_json(
                "warn",
                "ignoring environment variable with invalid value",
                &fields,
            );
        }
    }
    for (name, value) in std::env::vars_os() {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        if !name.starts_with(ENV_PREFIX) || known.iter().any(|known| *known == name) {
            continue;
        }
        if shadowed.iter().any(|shadowed| *shadowed == name) {
            if are_variables_defaults() {
                continue;
            }
            let message = "conflicting environment variable is shadowed by corresponding command-line flag \
                           (either unset environment variable or disable flag))";
            log_json("fatal", message, &[("environment-variable", &name)]);
            return Err(CommandError::silent(ERROR));
        }
        // Scripts for etcdctl 3.3 to 3.5 select the API, and this is the one that they get.
        let selects_v3 =
            name == "ETCDCTL_API" && matches!(setting_from_variable(&name)[..], [] | [b'3']);
        if !(selects_v3 || is_watch && WATCH_ENV_VARS.contains(&&*name)) {
            let variable = format_env_var_redacting_secrets(&name, &value);
            log_json(
                "warn",
                "unrecognized environment variable",
                &[("environment-variable", &variable)],
            );
        }
    }
    Ok(())
}

/// Prints every global flag with its value for `--debug`, with secrets redacted.
fn print_global_flags(line: &ParsedArgs) {
    for flag in crate::flags::GLOBAL_FLAGS {
        let value = match line.flag_value(flag.name) {
            FlagValue::Bool(value) => value.to_string(),
            FlagValue::Text(value) => value,
            FlagValue::Bytes(value) => input::display_bytes(&value),
            FlagValue::RepeatedBytes(values) => input::display_bytes(&values.join(&b',')),
            FlagValue::List(value) => format!("[{}]", value.join(",")),
            FlagValue::Int(value) => value.to_string(),
            FlagValue::Uint(value) => value.to_string(),
            FlagValue::Duration(value) => go::format_duration(value),
        };
        eprintln!(
            "{}",
            format_env_var_redacting_secrets(&env_var_name(flag.name), &value)
        );
    }
}

/// Returns `VARIABLE=value` without passwords and tokens, which would end up in CI logs and bug reports.
fn format_env_var_redacting_secrets(variable: &str, value: &str) -> String {
    let is_secret = variable.contains("PASS")
        || variable.contains("TOKEN")
        || variable.contains("USER") && value.contains(':');
    let shown = if is_secret && !value.is_empty() {
        "[redacted]"
    } else {
        value
    };
    format!("{variable}={shown}")
}

/// Returns the endpoints found through `--discovery-srv`, or else the configured ones.
async fn resolve_endpoints(line: &ParsedArgs) -> Result<Vec<String>, CommandError> {
    let domain = line.string_flag("discovery-srv");
    if !domain.is_empty() {
        let service = line.string_flag("discovery-srv-name");
        let used =
            discover_allowed_endpoints(&domain, &service, line.bool_flag("insecure-discovery"))
                .await
                .map_err(from_client_error)?;
        if !used.is_empty() {
            return Ok(used);
        }
    }
    Ok(configured_endpoints(line))
}

/// Looks up SRV records. Unless `insecure` is set, skips plaintext endpoints with a warning.
pub(crate) async fn discover_allowed_endpoints(
    domain: &str,
    service: &str,
    insecure: bool,
) -> Result<Vec<String>, Error> {
    let found = discover(domain, service).await?.into_iter();
    let (used, ignored): (Vec<String>, _) =
        found.partition(|endpoint| insecure || !endpoint.starts_with("http://"));
    for endpoint in ignored {
        let endpoint = go::quote(endpoint.as_bytes());
        eprintln!("ignoring discovered insecure endpoint {endpoint}");
    }
    Ok(used)
}

/// Returns `--endpoints` without stray quotes and whitespace.
pub(crate) fn configured_endpoints(line: &ParsedArgs) -> Vec<String> {
    endpoints_in_flag(line, "endpoints")
}

pub(crate) fn endpoints_in_flag(line: &ParsedArgs, flag: &str) -> Vec<String> {
    let given = line.list_flag(flag).join(",");
    let items = list::items(&given).into_iter();
    items.map(str::to_owned).collect()
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ClientTlsFlags {
    pub(crate) options: TlsOptions,
    /// Use plaintext unless a TLS option is set.
    pub(crate) insecure: bool,
}

impl ClientTlsFlags {
    fn from_flags(line: &ParsedArgs) -> Result<Self, CommandError> {
        for name in TLS_FILE_FLAGS {
            if line.is_flag_set(name) && line.bytes_flag(name).is_empty() {
                let text = format!("empty string is passed to --{name} option");
                return refuse(text);
            }
        }
        let domain = line.string_flag("discovery-srv");
        let by_domain = !domain.is_empty() && !line.bool_flag("insecure-discovery");
        Ok(Self {
            options: TlsOptions {
                ca_file: line.optional_path_flag("cacert"),
                cert_file: line.optional_path_flag("cert"),
                key_file: line.optional_path_flag("key"),
                server_name: by_domain.then_some(domain),
                skip_verify: line.bool_flag("insecure-skip-tls-verify"),
            },
            insecure: line.bool_flag("insecure-transport"),
        })
    }

    /// Loads the TLS configuration, or returns `None` if no flag enables TLS.
    pub(crate) fn load_tls_config(&self) -> Result<Option<Tls>, CommandError> {
        let options = &self.options;
        if self.insecure && *options == TlsOptions::default() {
            return Ok(None);
        }
        let tls = Tls::new(options);
        tls.map(Some)
            .map_err(|error| failure::client_error_with_code(BAD_ARGS, &error))
    }
}

async fn credentials_from_flags(line: &ParsedArgs) -> Result<Option<Credentials>, CommandError> {
    let token = line.string_flag("auth-jwt-token");
    if !token.is_empty() {
        return Ok(Some(Credentials::Token(token)));
    }
    password_credentials(
        &line.string_flag("user"),
        &line.string_flag("password"),
        "Password: ",
    )
    .await
}

/// Takes the password from `password`, from `user:password`, or from a prompt, in that order.
pub(crate) async fn password_credentials(
    user: &str,
    password: &str,
    prompt: &str,
) -> Result<Option<Credentials>, CommandError> {
    if user.is_empty() {
        return Ok(None);
    }
    let (user, password) = match password {
        "" => split_or_prompt_password(user, prompt, CommandError::error).await?,
        _ => (user, password.to_owned()),
    };
    // An empty password means no authentication.
    Ok((!password.is_empty()).then(|| Credentials::Password {
        user: user.to_owned(),
        password,
    }))
}
