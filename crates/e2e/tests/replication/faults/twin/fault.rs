//! What each fault does to its victims. A flapping fault is the one that is gone, begun and ended in turn.
//!
//! | what | gone | tight |
//! |---|---|---|
//! | `disk-space` | another program takes every free byte | it leaves 5% |
//! | `inodes` | it takes every free inode | it leaves 32 |
//! | `disk-speed` | writes and syncs hang | each takes 100 ms |
//! | `directory` | the volume is not mounted | it is read-only for files that are not open yet |
//! | `process` | killed | stopped for 300 of every 400 ms |
//! | `memory` | a limit of 8 MiB | 48 MiB; at a start, the store is as large |
//! | `open-files` | a limit of 8 | 256, with 240 idle clients |
//! | `clock` | 400 days ahead | 10 s behind |
//! | links, `ipv4` | packets are dropped | 2 Mbit/s, about twice the load |
//! | `name-server` | silent | answers only for its own names |
//! | `slow-client` | stalls in an upload | uploads 64 KiB/s |
//! | `greedy-client` | on 16 connections | on 4 |
//! | `leaky-client` | 8,000 watchers a second | 1,000 |
//! | `slow-download` | one client receives 8 kB/s of a list of 2 MiB | 120 kB/s |

use kvorum_e2e::hosts::TEST_PROCESS;
use kvorum_e2e::hung_disk::HungDisk;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, prlimit};

use super::bad_client::{BadClient, Habit};
use super::cell::{Cell, How, What};
use super::site::{DISK_BYTES, LEADER, OTHER_FOLLOWER, Site, TIGHT_MEMORY_BYTES};
use crate::faults::fake_clock;

const TIGHT_KILOBITS_PER_SECOND: u32 = 2000;

impl Cell {
    fn by_severity<T>(self, gone: T, tight: T) -> T {
        if self.how == How::Tight { tight } else { gone }
    }
}

// Each `fault` is one of the cell's [`Cell::faults`].
impl Site {
    pub(super) fn begin_fault(&mut self, fault: Cell) {
        self.note(&format!("the fault {fault} begins"));
        for &host in fault.victim_hosts() {
            self.harm_host(fault, host);
        }
        let habit = match fault.what {
            What::SlowClient => Habit::Slow {
                bytes_per_second: fault.by_severity(0, 64 << 10),
            },
            What::GreedyClient => Habit::Greedy {
                connections: fault.by_severity(16, 4),
            },
            What::LeakyClient => Habit::Leaky {
                watchers: fault.by_severity(800, 100),
            },
            What::SlowDownload => Habit::Distant {
                bytes_per_second: fault.by_severity(8_000, 120_000),
            },
            What::OpenFiles if fault.how == How::Tight => Habit::Idle { connections: 240 },
            _ => return,
        };
        let victims = Vec::from_iter(
            fault
                .victim_hosts()
                .iter()
                .map(|&host| self.client_port(host)),
        );
        let client = BadClient::start(habit, &victims, &self.lost_distant_leases);
        self.bad_clients.push((fault.what, client));
    }

    fn harm_host(&mut self, fault: Cell, host: usize) {
        let is_tight = fault.how == How::Tight;
        let (disk, data) = (&self.disks[host], self.cluster.data_directory(host));
        let data = data.display();
        let peers = self.cell.member_hosts().filter(|&peer| peer != host);
        match fault.what {
            What::DiskSpace if is_tight => disk.add_ballast(disk.free_bytes() - DISK_BYTES / 20),
            What::DiskSpace => disk.fill(),
            What::Inodes => disk.use_up_inodes(fault.by_severity(0, 32)),
            What::Directory if is_tight => {
                disk.change_mounts(&format!("mount --bind -o ro {data} {data}"));
            }
            What::Directory => disk.change_mounts(&format!(
                "mkdir -p {data}.volume; mount --bind {data} {data}.volume; umount --lazy {data}"
            )),
            What::Process if !is_tight => self.kill_member(host),
            What::Memory => self.limit_memory(host, fault.by_severity(8 << 20, TIGHT_MEMORY_BYTES)),
            What::OpenFiles => self.limit_open_files(fault, host, Some(fault.by_severity(8, 256))),
            What::Clock => {
                fake_clock::set_offset(&self.cluster, host, fault.by_severity("+400d", "-10"));
            }
            What::Inbound => peers.for_each(|peer| self.harm_link(fault, peer, host)),
            What::Outbound | What::Ipv4 => peers.for_each(|peer| self.harm_link(fault, host, peer)),
            What::OneLink if fault.is_victim_leading() => {
                self.harm_link(fault, host, OTHER_FOLLOWER);
            }
            What::OneLink => self.harm_link(fault, host, LEADER),
            What::ClientLink => self.harm_link(fault, host, TEST_PROCESS),
            What::NameServer if is_tight => self.name_servers[0].set_lacks_recursion(true),
            What::NameServer => self.name_servers[0].set_silent(true),
            // These need a process, so `sustain_fault` does them.
            What::DiskSpeed | What::Process => {}
            What::SlowClient | What::GreedyClient | What::LeakyClient | What::SlowDownload => {}
        }
    }

    /// Call it after the victims have been started, and then at every tick of 100 ms while the fault lasts.
    pub(super) fn sustain_fault(&mut self, fault: Cell, tick: u32) {
        let is_tight = fault.how == How::Tight;
        for &host in fault.victim_hosts() {
            let is_running = self.cluster.is_running(host);
            match fault.what {
                // The other program takes whatever the member frees.
                What::DiskSpace if !is_tight => self.disks[host].fill(),
                What::Inodes if !is_tight => self.disks[host].use_up_inodes(0),
                What::DiskSpeed if is_running && self.hosts[host].disk_fault.is_none() => {
                    let pid = self.cluster.pid(host);
                    self.hosts[host].disk_fault = match is_tight {
                        true => HungDisk::slowed(pid, 100),
                        false => HungDisk::of_process(pid),
                    };
                }
                What::Process if is_running => {
                    let signal = if tick % 4 == 3 {
                        Signal::CONT
                    } else {
                        Signal::STOP
                    };
                    self.cluster.signal(host, signal);
                }
                _ => {}
            }
        }
    }

    pub(super) fn end_fault(&mut self, fault: Cell) {
        self.bad_clients.retain(|(what, _)| *what != fault.what);
        for &host in fault.victim_hosts() {
            self.mend_host(fault, host);
        }
        self.note(&format!("the fault {fault} ends"));
    }

    fn mend_host(&mut self, fault: Cell, host: usize) {
        let is_tight = fault.how == How::Tight;
        let (disk, data) = (&self.disks[host], self.cluster.data_directory(host));
        let data = data.display();
        match fault.what {
            What::DiskSpace => disk.remove_ballast(),
            What::Inodes => disk.free_inodes(),
            What::DiskSpeed => self.hosts[host].disk_fault = None,
            What::Directory if is_tight => disk.change_mounts(&format!("umount --lazy {data}")),
            What::Directory => disk.change_mounts(&format!("mount --bind {data}.volume {data}")),
            What::Process if self.cluster.is_running(host) => {
                self.cluster.signal(host, Signal::CONT);
            }
            What::Process => self.start_member(host),
            What::Memory => self.limit_memory(host, self.cell.memory_bytes()),
            What::OpenFiles => self.limit_open_files(fault, host, None),
            What::Clock => fake_clock::set_offset(&self.cluster, host, "+0"),
            What::Inbound | What::Outbound | What::OneLink | What::ClientLink | What::Ipv4
                if is_tight =>
            {
                self.network.unthrottle();
            }
            What::Inbound | What::Outbound | What::OneLink | What::ClientLink | What::Ipv4 => {
                self.network.heal();
            }
            What::NameServer if is_tight => self.name_servers[0].set_lacks_recursion(false),
            What::NameServer => self.name_servers[0].set_silent(false),
            What::SlowClient | What::GreedyClient | What::LeakyClient | What::SlowDownload => {}
        }
    }

    fn harm_link(&self, fault: Cell, from: usize, to: usize) {
        match fault.how {
            How::Tight => self.network.throttle(from, to, TIGHT_KILOBITS_PER_SECOND),
            _ if fault.what == What::Ipv4 => self.network.drop_ipv4_packets(from, to),
            How::Gone | How::Flapping => self.network.drop_packets(from, to),
        }
    }

    fn limit_memory(&mut self, host: usize, bytes: u64) {
        if !self.cgroups[host].set_limit(bytes) {
            // This is what version 2 of cgroups does by itself.
            self.kill_member(host);
            self.record_death(host, "it uses more than its new memory limit");
            assert!(
                self.cgroups[host].set_limit(bytes),
                "an empty cgroup takes any limit"
            );
        }
    }

    /// Both servers raise their soft limit as they start, so a start needs a hard limit, which only a restart can lift.
    fn limit_open_files(&mut self, fault: Cell, host: usize, files: Option<u64>) {
        self.hosts[host].open_files_max = files;
        if !self.cluster.is_running(host) {
            return;
        }
        let maximum = getrlimit(Resource::Nofile).maximum;
        let limit = Rlimit {
            current: files.or(maximum),
            maximum,
        };
        let pid = Pid::from_raw(self.cluster.pid(host) as i32);
        // A tight limit may stay, because it is enough once the idle clients have left.
        if prlimit(pid, Resource::Nofile, limit).is_err()
            && files.is_none()
            && fault.how != How::Tight
        {
            self.kill_member(host);
            self.start_member(host);
        }
    }
}
