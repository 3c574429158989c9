//! The HTTP client for S3 and its credential services. It verifies certificates as the rest of Kvorum does.

use std::error::Error;
use std::time::Duration;

use async_trait::async_trait;
use http::StatusCode;
use http::header::CONTENT_RANGE;
use kvorum_net::handshake::{Connector, Protocols, Trust};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey as Key, ClientOptions};
use reqwest::{ClientBuilder, NoProxy, Proxy};

type SetTimeout = fn(ClientBuilder, Duration) -> ClientBuilder;

#[derive(Clone, Debug)]
pub(super) struct VerifyingConnector(pub(super) Trust);

impl HttpConnector for VerifyingConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = self.build(options);
        let store = "S3";
        (client.map(|it| HttpClient::new(LenientClient(it))))
            .map_err(|source| object_store::Error::Generic { store, source })
    }
}

impl VerifyingConnector {
    fn build(
        &self,
        options: &ClientOptions,
    ) -> Result<reqwest::Client, Box<dyn Error + Send + Sync>> {
        let get = |key| options.get_config_value(&key);
        let is_on = |key| get(key).is_some_and(|it| super::settings::is_true(&it));
        let duration = |key| {
            get(key)
                .map(|it| kvorum_go::parse_duration(it.replace(' ', "")))
                .transpose()
        };
        let trust = match is_on(Key::AllowInvalidCertificates) {
            true => Trust::everyone(),
            false => self.0.clone(),
        };
        let tls = Connector::new(Protocols::default(), trust, None)?.config(None);
        let mut builder = ClientBuilder::new()
            .tls_backend_preconfigured(tls)
            .user_agent(get(Key::UserAgent).unwrap_or_else(|| "kvorum".to_owned()))
            .http1_only()
            .https_only(!is_on(Key::AllowHttp));
        let setters: [(Key, SetTimeout); 4] = [
            (Key::Timeout, ClientBuilder::timeout),
            (Key::ConnectTimeout, ClientBuilder::connect_timeout),
            (Key::ReadTimeout, ClientBuilder::read_timeout),
            (Key::PoolIdleTimeout, ClientBuilder::pool_idle_timeout),
        ];
        for (key, set) in setters {
            if let Some(time) = duration(key)? {
                builder = set(builder, time);
            }
        }
        if let Some(url) = get(Key::ProxyUrl) {
            let excluded = get(Key::ProxyExcludes).and_then(|it| NoProxy::from_string(&it));
            builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
        }
        Ok(builder.build()?)
    }
}

#[derive(Debug)]
struct LenientClient(reqwest::Client);

#[async_trait]
impl HttpService for LenientClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut response = self.0.call(request).await?;
        // rclone sends a range with the wrong status. The caller compares the range with the one it has asked for.
        if response.status() == StatusCode::OK && response.headers().contains_key(CONTENT_RANGE) {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        Ok(response)
    }
}
