//! Tests for users, roles and tokens, compared with official etcd wherever both are meant to agree.

mod client;
mod clusters;
mod guards;
mod jwt;
mod logins;
mod matrix;
mod random_histories;
mod requests;
mod watches;
