//! Tests who may call each route, and how the ports read HTTP/1 requests.

mod access_table;
mod browsers;
mod headers;
mod http1;
mod http_logins;
mod nesting;
mod peer_secrets;
mod setup;
