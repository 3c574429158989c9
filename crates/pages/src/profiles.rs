//! The pages of `--enable-pprof`: a CPU profile for `go tool pprof`, and explanations for the pages about Go's runtime.
//!
//! While a profile runs, a timer signal samples the stacks of running threads. Before the first one, nothing is set up.
//!
//! Source of paths, headers and status codes: Go `net/http/pprof`.

mod format;

use std::sync::mpsc;
use std::time::Duration;

use kvorum_transport::{HttpRequest, HttpResponse, gzip, http_responses};

use crate::query;

const PROFILE_SECONDS_DEFAULT: u64 = 30;

/// Longest CPU profile. Its samples spill to a temporary file.
const PROFILE_SECONDS_MAX: u64 = 600;

/// Profiler samples per second of CPU time.
const SAMPLES_PER_SECOND: i32 = 100;

/// Profiler samples that interrupt these libraries are skipped, because the unwinder uses them or cannot walk
/// their frames.
const UNSAMPLED_LIBRARIES: [&str; 4] = ["libgcc", "libunwind", "ld-linux", "vdso"];

const INDEX: &str = "/debug/pprof/profile?seconds=30  CPU profile, for `go tool pprof`\n\
                     /debug/pprof/cmdline             command line of the process\n\n\
                     This server is not a Go program, so the pages about Go's runtime do not exist here.\n";

/// The arguments of this process. Anyone may see them, so passwords are masked.
pub(crate) fn command_line() -> Vec<String> {
    let arguments = Vec::from_iter(std::env::args_os());
    kvorum_config::redact_arguments(arguments.iter().map(AsRef::as_ref))
}

/// Handles requests under `/debug/`.
pub async fn handle_pprof_request(request: &HttpRequest) -> HttpResponse {
    match request.path.trim_start_matches("/debug/") {
        "pprof" | "pprof/" => http_responses::ok_text(INDEX),
        "pprof/profile" => {
            // A profile that nobody waits for would keep others from being recorded.
            request.half_close.cancel_at_end_of_input();
            record_cpu_profile_and_respond(&request.query).await
        }
        "pprof/cmdline" => http_responses::ok_text(command_line().join("\0")),
        // Profiles carry their symbols, so there are none to look up.
        "pprof/symbol" => http_responses::ok_text("num_symbols: 0\n"),
        "pprof/heap" | "pprof/allocs" => pprof_error_response(
            404,
            "heap profiles are not available: this server is not a Go program; see \
             process_resident_memory_bytes in /metrics",
        ),
        "pprof/goroutine" | "pprof/threadcreate" | "pprof/block" | "pprof/mutex"
        | "pprof/trace" | "requests" | "events" => pprof_error_response(
            404,
            "this debug page is not available: this server is not a Go program; see /debug/pprof/",
        ),
        _ => http_responses::not_found(),
    }
}

async fn record_cpu_profile_and_respond(query: &str) -> HttpResponse {
    let seconds = match query::non_empty_values(query, "seconds")
        .first()
        .map(|text| text.parse())
    {
        None | Some(Ok(0)) => PROFILE_SECONDS_DEFAULT,
        Some(Ok(seconds @ ..=PROFILE_SECONDS_MAX)) => seconds,
        Some(_) => {
            let text = format!(
                "profile parameter seconds must be a whole number from 1 to {PROFILE_SECONDS_MAX}"
            );
            return pprof_error_response(400, &text);
        }
    };
    // The sender is dropped with this future, which stops the profiler early.
    let (_waiting, canceled) = mpsc::channel::<()>();
    let recording = tokio::task::spawn_blocking(move || {
        let profiler = pprof::ProfilerGuardBuilder::default()
            .frequency(SAMPLES_PER_SECOND)
            .blocklist(&UNSAMPLED_LIBRARIES)
            .build()?;
        let _ = canceled.recv_timeout(Duration::from_secs(seconds));
        Ok(gzip::compress(&format::encode_pprof(
            &profiler.report().build()?,
        )))
    });
    let reason = match recording.await {
        Ok(Ok(profile)) => {
            return http_responses::ok("application/octet-stream", profile)
                .with_header("Content-Disposition", "attachment; filename=\"profile\"");
        }
        Ok(Err(pprof::Error::Running)) => "cpu profiling already in use".to_owned(),
        Ok(Err(pprof::Error::CreatingError)) => {
            "cannot create the profiler's temporary file; restart with a writable TMPDIR".to_owned()
        }
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    pprof_error_response(500, &format!("Could not enable CPU profiling: {reason}"))
}

/// An error whose text `go tool pprof` prints.
fn pprof_error_response(status: u16, text: &str) -> HttpResponse {
    http_responses::error(status, text).with_header("X-Go-Pprof", "1")
}
