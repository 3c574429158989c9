//! The server as a process: flags, start and stop, ports and status pages.

mod addresses;
mod command_line;
mod dashboard;
mod flags;
mod lifecycle;
mod notify;
mod pages;
mod preflight;
mod run_script;
mod running_server;
mod settings;
