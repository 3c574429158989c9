//! Forwards the `slog` output of raft-rs to `tracing`.

/// Forwards raft-rs log records, dropping those below the info level.
struct SlogToTracing;

impl slog::Drain for SlogToTracing {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        let line = record.msg();
        match record.level() {
            slog::Level::Critical | slog::Level::Error => tracing::error!(target: "raft", "{line}"),
            slog::Level::Warning => tracing::warn!(target: "raft", "{line}"),
            slog::Level::Info => tracing::info!(target: "raft", "{line}"),
            slog::Level::Debug | slog::Level::Trace => {}
        }
        Ok(())
    }
}

pub(super) fn logger() -> slog::Logger {
    slog::Logger::root(SlogToTracing, slog::o!())
}
