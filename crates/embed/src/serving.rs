//! The `member` thread: opens a member, serves until it is told to stop or fails, and releases everything.
//!
//! A member has two tokio runtimes. One serves clients. The other has a single thread for the peer links, the peer
//! port and the metrics port, so that heartbeats and health checks never wait behind clients' work.

use std::cell::Cell;
use std::io;
use std::sync::{Arc, mpsc};

use anyhow::{Context as _, anyhow};
use kvorum_config::{Config, Url};
use kvorum_logging::format_error_chain;
use kvorum_member::cluster::Version;
use kvorum_member::start::{check_volumes, find_hiding_volume};
use kvorum_metrics::Metrics;
use kvorum_runtime::admission::Admission;
use kvorum_runtime::bootstrap::StartContext;
use kvorum_runtime::cluster::{leader_transfer, versions};
use kvorum_runtime::disk::data_directory::{self, DataDirectory, IfLocked, SwappedDirectory};
use kvorum_runtime::disk::defects::DefectRecorder;
use kvorum_runtime::disk::disk_space::{self, DiskSpaceMonitor};
use kvorum_runtime::memory::MemoryPlan;
use kvorum_runtime::{RunningMember, StopReason, bootstrap};
use kvorum_threads::ThreadGroup;
use kvorum_traces::Tracer;
use tokio::sync::watch;
use tracing::info;

use crate::error::unusable;
use crate::member::bootstrap_and_start_member;
use crate::ports::{self, BoundListeners};
use crate::security::{ClientPortTlsConfigs, PeerTlsAndDialer, expiry};
use crate::{free_ports, last_snapshot, limits, publish, upkeep};

/// What a member runs in.
#[derive(Clone, Copy)]
pub enum Host {
    /// The `etcd` binary. Like etcd, it waits for a locked data directory and advertises its URLs as given.
    Binary {
        /// Called once the directory is locked, to set up the records of damage that ends the whole process.
        on_lock: fn(DefectRecorder) -> io::Result<()>,
    },
    /// Another program, which may hold that lock itself and needs to know the ports.
    Program,
}

/// What the handle wants the member to do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Order {
    Wait,
    Serve,
    Stop,
}

pub(crate) enum Stage {
    Joining,
    Ready,
    /// Ready, and any admission is finished.
    Admitted,
    /// The ports are closed and the core thread has ended. Other threads may still be finishing a job.
    Stopped {
        reason: StopReason,
        downgrade: Option<Version>,
    },
}

pub(crate) struct OpenedMember {
    pub(crate) client_urls: Vec<String>,
    pub(crate) peer_urls: Vec<String>,
    #[cfg(test)]
    pub(crate) member: kvorum_runtime::MemberHandle,
    #[cfg(test)]
    pub(crate) clients: tokio::runtime::Handle,
}

/// The member's side of the channels to its handle.
pub(crate) struct Owner {
    pub(crate) host: Host,
    pub(crate) opened: mpsc::Sender<anyhow::Result<OpenedMember>>,
    pub(crate) orders: watch::Receiver<Order>,
    pub(crate) stages: watch::Sender<Stage>,
}

impl Owner {
    async fn wait_for(&self, order: Order) {
        let _ = self.orders.clone().wait_for(|given| *given >= order).await;
    }
}

pub(crate) fn run_member(config: Config, owner: &Owner) {
    // At this level, no filter that lets an event through hides the name.
    let threads = ThreadGroup::new(tracing::error_span!("member", name = config.name));
    let (mut directory, mut defects, mut downgrade) = (None, None, None);
    let mut destroyed = None;
    let outcome = threads.run(|| {
        // The planner would refuse too, but only after directories have been created beneath the mount point.
        check_volumes(&bootstrap::find_missing_volumes(&config))?;
        for line in data_directory::detect_directory_kind(config.data_dir.as_ref())? {
            line.write();
        }
        let if_locked = match owner.host {
            Host::Binary { .. } => IfLocked::Wait,
            Host::Program => IfLocked::Fail,
        };
        let directory = directory.insert(DataDirectory::open(&config, if_locked)?);
        directory.watch_for_swap(&threads)?;
        let defects = defects.insert(DefectRecorder::new(&config, directory.files()));
        if let Host::Binary { on_lock } = owner.host {
            on_lock(defects.clone())?;
        }
        let served = open_and_serve(config, directory, defects, &threads, owner, &mut destroyed);
        // The conversion for a downgrade opens the paths again. A swap also explains a failure better than its errors.
        directory.check_for_swap(&threads);
        let reason;
        (reason, downgrade) = served?;
        anyhow::Ok(reason)
    });
    let error = threads.panic_error();
    let damage = (error.zip(defects)).and_then(|(error, defects)| defects.record_panic(error));
    // The WAL has had its last write by now.
    let replaced = directory
        .as_ref()
        .and_then(DataDirectory::put_wal_files_back);
    // A panic, a swapped directory or a replaced file is the cause of whatever else went wrong.
    let explained = destroyed
        .clone()
        .or(replaced)
        .or(damage.map(|it| it.to_string()));
    let outcome = match explained.or(threads.failure()) {
        Some(text) => Err(
            match error.and_then(|it| it.downcast_ref::<SwappedDirectory>()) {
                Some(swapped) if destroyed.is_none() => swapped.clone().into(),
                _ => anyhow!(text),
            },
        ),
        None => outcome.expect("only a panic leaves no outcome"),
    };
    let reason = outcome.unwrap_or_else(|error| {
        let reason = StopReason::Fatal(format_error_chain(&*error));
        // Nobody listens if the member was opened before it failed.
        let _ = owner.opened.send(Err(error));
        reason
    });
    owner
        .stages
        .send_replace(Stage::Stopped { reason, downgrade });
    threads.stop_and_join();
    // Unlock last, so that no thread writes into the directory of the next member.
    drop(directory);
}

/// Returns why the member stopped, and the target of a downgrade. On every path, the variables are dropped in the
/// right order: first the member, which stops its core thread, and then the runtimes. `destroyed` gets the explanation if
/// the WAL file was destroyed.
fn open_and_serve(
    mut config: Config,
    directory: &DataDirectory,
    defects: &DefectRecorder,
    threads: &ThreadGroup,
    owner: &Owner,
    destroyed: &mut Option<String>,
) -> anyhow::Result<(StopReason, Option<Version>)> {
    // The planner gets the same error, and may be able to cure it.
    let files = directory.files();
    let has_restarted = kvorum_storage::wal::exists(&files.vfs, &files.wal).unwrap_or(true);
    config.startup_log_line(has_restarted).write();
    if let Some(warning) = bootstrap::proxied_peers_warning(&config) {
        warning.write();
    }
    let security = PeerTlsAndDialer::from_config(&config, has_restarted).map_err(unusable)?;
    let client_security = ClientPortTlsConfigs::from_config(&config).map_err(unusable)?;
    limits::client_connections_max()?;
    let clients = threads.runtime_builder(config.worker_threads()).build()?;
    let peers = threads.runtime_builder(1).thread_name("peer").build()?;
    let _context = clients.enter();
    let metrics = Arc::new(Metrics::new(config.metrics == "extensive"));
    let tracer = Tracer::start(&config.tracing, clients.handle())
        .context("invalid --distributed-tracing-address")?;
    // Bind first, so that an address conflict is reported before anything is written.
    let bound = clients.block_on(ports::bind_all_listeners(
        &config,
        security.server.as_ref(),
        &client_security,
        peers.handle(),
    ))?;
    if matches!(owner.host, Host::Program) {
        free_ports::advertise_bound_ports(&mut config, &bound)?;
    }
    let mut certificates = security.certificates;
    certificates.extend(client_security.certificates);
    tokio::spawn(expiry::monitor_certificate_expiry(
        certificates,
        Arc::clone(&metrics),
    ));
    let disk = DiskSpaceMonitor::open(directory, MemoryPlan::new(&config))?;
    let dialer = security.dialer;
    let context = StartContext {
        config: &config,
        runtime: peers.handle(),
        dialer: &dialer,
        metrics: &metrics,
        serve_peer_ports: &|handler| bound.serve_peer_ports_during_start(handler, &metrics),
        peer_server: Cell::default(),
    };
    let probes = bound.serve_metrics_ports_during_start(&metrics);
    let (mut running, mut admission, backup) =
        bootstrap_and_start_member(directory, &context, clients.handle())?;
    peers.block_on(probes.shutdown());
    defects.apply_records(&running.member)?;
    let is_unmounted = find_hiding_volume(&bootstrap::find_missing_volumes(&config)).is_some();
    (running.member).report_data_defect("unmounted", is_unmounted);
    disk_space::spawn_monitor_thread(running.member.clone(), disk);
    let texts = |urls: &[Url]| urls.iter().map(Url::to_string).collect();
    let _ = owner.opened.send(Ok(OpenedMember {
        client_urls: texts(&config.advertise_client_urls),
        peer_urls: texts(&config.initial_advertise_peer_urls),
        #[cfg(test)]
        member: running.member.clone(),
        #[cfg(test)]
        clients: clients.handle().clone(),
    }));
    let served = clients.block_on(async {
        let serving = serve(
            &config,
            &mut running,
            bound,
            tracer.as_ref(),
            has_restarted && !admission.is_pending(),
            &mut admission,
            owner,
        );
        tokio::select! {
            biased;
            () = threads.failed() => Ok(None),
            served = serving => served,
            // This thread has loaded the index, and no other can return that memory once the keys are gone.
            never = kvorum_threads::free_memory::release_periodically() => never,
        }
    });
    // The state is gone after the stop, so an orderly one looks at the WAL file too.
    directory.check_for_swap(threads);
    *destroyed = last_snapshot::save_if_wal_is_destroyed(directory, &running);
    let member = running.member.clone();
    let reason = admission.after_stop(&member, running.stop());
    // Second: an old copy that is killed with only this mark would no longer replace itself.
    defects.record_stop(member.stop_cause());
    drop(backup);
    info!("closed etcd server");
    if let Some(tracer) = tracer {
        clients.block_on(tracer.finish());
    }
    Ok((reason, served?))
}

/// Whether the member's data is worth a snapshot. That of an empty founder could replace a good backup.
async fn has_served_before(member: &kvorum_runtime::MemberHandle) -> bool {
    member.wait_for_replay().await;
    let cluster = member.read_view().cluster;
    let own = cluster.membership.member(member.identity().member);
    own.is_some_and(kvorum_member::cluster::ClusterMember::has_published)
}

/// Serves until the core thread ends or a shutdown has closed the ports. Returns the target of a downgrade. Dropping
/// the future closes the ports and all their connections.
async fn serve(
    config: &Config,
    running: &mut RunningMember,
    mut bound: BoundListeners,
    tracer: Option<&Tracer>,
    has_restarted: bool,
    admission: &mut Admission,
    owner: &Owner,
) -> anyhow::Result<Option<Version>> {
    owner.wait_for(Order::Serve).await;
    let member = running.member.clone();
    member.set_joining(admission.is_pending());
    let metrics = Arc::clone(member.shared_metrics());
    let peer_server = ports::start_peer_server(config, &mut bound, running, &metrics);
    upkeep::spawn_background_tasks(config, &member, DefectRecorder::new(config, &running.files))?;
    let services = kvorum_api::v3::create_services(config, member.clone(), Arc::clone(&metrics));
    let server = ports::start_client_server(config, bound, services, &member, metrics, tracer);
    ports::log_listening_ports(config, member.identity());
    let catching_up = async {
        upkeep::run_startup_defrag_and_corruption_check(config, &member, has_restarted).await?;
        if has_restarted && has_served_before(&member).await {
            server.start_serving_snapshots();
        }
        publish::publish_member_attributes_and_initial_version(config, &member).await;
        anyhow::Ok(())
    };
    let joining = async {
        publish::show_catch_up(&member, catching_up).await?;
        admission.confirm_membership();
        // The member has caught up by now, so the first measurement is current.
        kvorum_runtime::enforce_quota_file(&member, config).await?;
        crate::write_limits::log_used_up_limits(config, &member);
        server.start_serving_grpc_and_v2();
        owner.stages.send_replace(Stage::Ready);
        admission.finish(&member).await;
        member.set_joining(false);
        owner.stages.send_replace(Stage::Admitted);
        anyhow::Ok(())
    };
    tokio::select! {
        Err(error) = joining => return Err(error),
        () = running.wait_until_stopped() => return Ok(None),
        () = owner.wait_for(Order::Stop) => {}
    }
    leader_transfer::transfer_leadership_on_shutdown(&member).await;
    server.shutdown().await;
    // This ends the streams that peers read, so their port has nothing left to wait for.
    running.close_links();
    peer_server.shutdown().await;
    Ok(versions::downgrade_target_if_reached(&member).await)
}
