//! TLS, users, and who may call what.

mod auth;
mod certificates;
mod client_tls;
mod own_security;
mod routes;
