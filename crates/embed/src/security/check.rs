//! Finds the problems in a member's TLS files without starting it.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use kvorum_config::{Config, ServerTlsFlags, Url};
use kvorum_net::Problem;
use kvorum_net::files::{CertKeyFiles, FileError, Roots, read_certificates, read_revoked_serials};
use kvorum_net::x509::{Certificate, Chain, Purpose, Refusal, RefusalKind};
use kvorum_transport::{TlsError, TlsServer, TransportTlsOptions};
use rustls::pki_types::UnixTime;

use super::tls_options_from_flags;

/// Returns each problem with its remedy: files that stop the start, and certificates that this member, its
/// peers or its clients would reject. Binds and writes nothing.
pub fn certificate_problems(config: &Config) -> Vec<kvorum_config::Problem> {
    let mut findings = Findings::default();
    findings.check_client_port(config);
    findings.check_peers(config);
    findings.check_discovery(config);
    let convert = |it: Problem| kvorum_config::Problem::new(it.cause, it.remedy);
    findings.0.into_iter().map(convert).collect()
}

#[derive(Default)]
struct Findings(Vec<Problem>);

impl Findings {
    fn check_client_port(&mut self, config: &Config) {
        let urls = [
            &config.listen_client_urls,
            &config.listen_client_http_urls,
            &config.listen_metrics_urls,
        ];
        let has_tls = urls.into_iter().flatten().any(Url::is_tls);
        let Some(options) = configured_files(&config.client_tls).filter(|_| has_tls) else {
            return;
        };
        let roots = self.check_ca_file(options.ca_file.as_deref(), &[Purpose::Client]);
        self.check_has_authority(&options, "");
        self.load(options.crl_file.as_deref().map(read_revoked_serials));
        if let Some(files) = &options.pair
            && let Some(chain) = self.check_pair(files)
        {
            // Clients have their own CA file, so the server's issuer need not be in this one.
            self.check_chain(files, &chain, roots.as_ref(), Purpose::Server, false);
        }
    }

    /// Assumes that the other members have the same CA file, allowed names and revocation list.
    fn check_peers(&mut self, config: &Config) {
        let Some(options) = configured_files(&config.peer_tls) else {
            return;
        };
        let roots = self.check_ca_file(
            options.ca_file.as_deref(),
            &[Purpose::Client, Purpose::Server],
        );
        let has_port = config.listen_peer_urls.iter().any(Url::is_tls);
        if has_port {
            self.check_has_authority(&options, "peer-");
        }
        let crl_file = options.crl_file.as_deref().filter(|_| has_port);
        let revoked = self
            .load(crl_file.map(read_revoked_serials))
            .unwrap_or_default();
        let urls = &config.initial_advertise_peer_urls;
        let outgoing = options.client_pair.as_ref().or(options.pair.as_ref());
        for (files, purpose) in [
            (options.pair.as_ref(), Purpose::Server),
            (outgoing, Purpose::Client),
        ] {
            let Some((files, chain)) = files.and_then(|it| Some((it, self.check_pair(it)?))) else {
                continue;
            };
            let is_verified =
                purpose == Purpose::Server || roots.is_some() || options.requires_client_cert;
            if !has_port || !is_verified {
                continue;
            }
            // Members with self-signed certificates may list only each other's.
            let leaf = chain.leaf();
            self.check_chain(
                files,
                &chain,
                roots.as_ref(),
                purpose,
                roots.is_some() && !leaf.is_self_issued(),
            );
            self.note(&files.cert, options.allowed.check(leaf));
            if purpose == Purpose::Client {
                if chain.certificates().any(|it| revoked.contains(it.serial())) {
                    let problem = Problem::new(
                        "the peer revocation list has its serial number",
                        "issue a new certificate",
                    );
                    self.note(&files.cert, Err(problem));
                }
            } else if config.discovery.srv.is_empty() || roots.is_some() {
                for url in urls.iter().filter(|url| url.is_tls() && !url.is_unix()) {
                    let host = url.host().split('%').next().unwrap_or_default();
                    self.note_refusal(&files.cert, leaf.check_host(host));
                }
            }
        }
    }

    fn check_discovery(&mut self, config: &Config) {
        let discovery = &config.discovery;
        if discovery.endpoints.is_empty() {
            return;
        }
        let path = |path: &OsString| (!path.is_empty()).then(|| PathBuf::from(path));
        self.check_ca_file(path(&discovery.cacert).as_deref(), &[Purpose::Server]);
        if let (Some(cert), Some(key)) = (path(&discovery.cert), path(&discovery.key)) {
            let files = CertKeyFiles { cert, key };
            if let Some(chain) = self.check_pair(&files) {
                self.check_chain(&files, &chain, None, Purpose::Client, false);
            }
        }
    }

    /// Without a CA file, a port that demands certificates depends on the system's CAs, and there may be none.
    fn check_has_authority(&mut self, options: &TransportTlsOptions, prefix: &str) {
        if options.ca_file.is_none()
            && matches!(TlsServer::new(options), Err(TlsError::NoAuthority))
        {
            self.add(Problem::new(
                format!("--{prefix}client-cert-auth is set, but there is no trusted CA to verify certificates"),
                format!("set --{prefix}trusted-ca-file"),
            ));
        }
    }

    /// Reports the certificates in a CA file that vouch for nobody, for any of `purposes`.
    fn check_ca_file(&mut self, file: Option<&Path>, purposes: &[Purpose]) -> Option<Roots> {
        let file = file?;
        let roots = self.load(Some(Roots::load(Some(file))))?;
        for error in &roots.skipped {
            self.add(error.problem().clone());
        }
        for root in &roots.certificates {
            let usage = purposes
                .iter()
                .map(|it| root.check_purpose(*it))
                .reduce(Result::or);
            // A certificate that names hosts, or is no CA, may be listed in order to trust it alone.
            let is_issuer = root.is_ca() && root.hosts().is_empty() && root.addresses().is_empty();
            let signing = is_issuer.then(|| root.check_may_sign(true));
            let checks = [root.check_valid(UnixTime::now()), root.check_key()];
            for refusal in checks
                .into_iter()
                .chain(usage)
                .chain(signing)
                .filter_map(Result::err)
            {
                let Problem { cause, remedy } = refusal.problem;
                let cause =
                    format!("{root} and all certificates that it has issued are rejected: {cause}");
                self.note(
                    file,
                    Err(Problem::new(
                        cause,
                        format!("{remedy}, or remove it from the file"),
                    )),
                );
            }
        }
        Some(roots)
    }

    fn check_pair(&mut self, files: &CertKeyFiles) -> Option<Chain> {
        if self.load(Some(files.load())).is_none() {
            // Loading stops at a bad certificate, which would hide a bad key.
            self.load(Some(files.load_key()));
        }
        let certificates = read_certificates(&files.cert).ok()?;
        let chain = Chain::parse(&certificates[0], &certificates[1..]);
        self.load(Some(
            chain.map_err(|it| FileError::invalid(&files.cert, it.problem)),
        ))
    }

    fn check_chain(
        &mut self,
        files: &CertKeyFiles,
        chain: &Chain,
        roots: Option<&Roots>,
        purpose: Purpose,
        needs_root: bool,
    ) {
        let now = UnixTime::now();
        self.note_refusal(&files.cert, chain.leaf().check_valid(now));
        self.note_refusal(&files.cert, chain.leaf().check_purpose(purpose));
        let is_unrelated = |it: &Result<(), Refusal>| {
            it.as_ref()
                .is_err_and(|it| it.kind == RefusalKind::UnknownIssuer)
        };
        let mut verdict = chain.verify(roots.map_or(&[], |it| &it.certificates), purpose, now);
        if is_unrelated(&verdict) && !needs_root {
            // Without the root, at least the path to the last certificate of the file can be checked.
            let last: Vec<Certificate> = chain.certificates().last().cloned().into_iter().collect();
            verdict = chain.verify(&last, purpose, now);
            if is_unrelated(&verdict) {
                return;
            }
        }
        self.note_refusal(&files.cert, verdict);
    }

    fn load<T>(&mut self, loaded: Option<Result<T, FileError>>) -> Option<T> {
        loaded?
            .map_err(|error| self.add(error.problem().clone()))
            .ok()
    }

    fn note_refusal(&mut self, file: &Path, checked: Result<(), Refusal>) {
        self.note(file, checked.map_err(|it| it.problem));
    }

    fn note(&mut self, file: &Path, checked: Result<(), Problem>) {
        if let Err(problem) = checked {
            self.add(FileError::invalid(file, problem).problem().clone());
        }
    }

    /// Ports often share files, and one fault can fail several checks.
    fn add(&mut self, problem: Problem) {
        // The text for an expired certificate has the current time.
        let subject = |it: &Problem| it.cause.split("current time").next().map(str::to_owned);
        if !self
            .0
            .iter()
            .any(|it| it.remedy == problem.remedy && subject(it) == subject(&problem))
        {
            self.0.push(problem);
        }
    }
}

/// Returns `None` for automatic TLS, which ignores all files and replaces a damaged pair of its own.
fn configured_files(tls: &ServerTlsFlags) -> Option<TransportTlsOptions> {
    (!tls.auto || !tls.is_empty()).then(|| tls_options_from_flags(tls))
}
