//! Members that run in one guest, each on a disk of its own, and the switch for their power.
//!
//! Member N has its disk at `/disks/mN`, its data directory in `data` there, and its log in `/run/mN.log`.

use anyhow::{Result, ensure};
use kvorum_e2e::rng::TestRng;

use super::disk::{Disk, FileSystem, Mode};
use super::etcd_data::EtcdData;
use super::guest::{CLIENT_PORTS, Guest, Init};
use super::inputs::Inputs;
use super::ledger;
use super::wait::wait_until;

/// Three members share one emulated processor, so they get more time than by default.
const TIMING: &str = "--heartbeat-interval=500 --election-timeout=5000";

pub(super) struct Members {
    pub(super) guest: Guest,
    pub(super) disks: Vec<Disk>,
    pub(super) etcd: EtcdData,
    /// The flags of later starts, besides the usual ones. `$disk` stands for the member's disk.
    pub(super) flags: String,
}

impl Members {
    /// Boots a guest, and puts etcd's data directories and its snapshot on the disks. No member runs yet.
    pub(super) fn new_or_skip(file_system: FileSystem, count: usize) -> Result<Option<Self>> {
        let Some(inputs) = Inputs::new_or_skip()? else {
            return Ok(None);
        };
        let Some(etcd) = EtcdData::write_or_skip(inputs.path(), count)? else {
            return Ok(None);
        };
        inputs.add_unpacked_deb()?;
        let disks = (0..count).map(|_| Disk::new(file_system));
        let disks = disks.collect::<Result<Vec<_>>>()?;
        let sockets = disks.iter().map(Disk::socket).collect();
        let members = Self {
            guest: Guest::start(Init::Minimal, &inputs, sockets)?,
            disks,
            etcd,
            flags: String::new(),
        };
        members.mount(&members.all())?;
        let copy = "cp -r /inputs/$name $disk/data; chmod 700 $disk/data; cp /inputs/backup.db $disk; sync -f $disk";
        members.run_for(&members.all(), copy)?;
        Ok(Some(members))
    }

    pub(super) fn all(&self) -> Vec<usize> {
        (0..self.disks.len()).collect()
    }

    pub(super) fn ports(&self) -> &[u16] {
        &self.guest.ports[..self.disks.len()]
    }

    /// Runs a script for each of `members`, with its `$name`, `$device`, `$disk` and `$flags`.
    pub(super) fn run_for(&self, members: &[usize], script: &str) -> Result<()> {
        let with_variables = |&member: &usize| {
            let device = ["vdc", "vdd", "vde"][member];
            let flags = self.etcd.flags(member, ("0.0.0.0", CLIENT_PORTS[member]));
            format!(
                "name=m{member} device=/dev/{device} disk=/disks/m{member} flags='{flags}'\n{script}\n"
            )
        };
        let script = String::from_iter(members.iter().map(with_variables));
        self.guest.run(&script).map(drop)
    }

    pub(super) fn start(&self, members: &[usize]) -> Result<()> {
        let etcd = format!(
            "/inputs/deb/usr/bin/etcd --data-dir=$disk/data $flags {TIMING} {}",
            self.flags
        );
        let script = format!("{etcd} </dev/null &>>/run/$name.log & echo $! >/run/$name.pid");
        self.run_for(members, &script)
    }

    /// Stops all members in an orderly way, and syncs their disks.
    pub(super) fn stop(&self) -> Result<()> {
        self.run_for(&self.all(), "kill $(</run/$name.pid)")?;
        self.run_for(&self.all(), &format!("{WAIT_FOR_EXIT}; sync -f $disk"))
    }

    pub(super) fn wait_until_all_serve(&self) -> Result<()> {
        for (member, &port) in self.ports().iter().enumerate() {
            let outcome = wait_until("a member serves", || {
                let runs = self
                    .run_for(&[member], "kill -0 $(</run/$name.pid)")
                    .is_ok();
                runs.then(|| ledger::revision(port)).transpose()
            });
            ensure!(outcome?.is_some(), "m{member} has exited");
        }
        Ok(())
    }

    /// Cuts the power of `victims` at one moment. Returns the number of blocks that their disks have lost.
    ///
    /// If that is all members, the guest dies with them. Otherwise it has to live on for the others, so the victims are
    /// killed while their disks complete nothing, and their page cache goes with the file system.
    pub(super) fn cut_power(&mut self, victims: &[usize], rng: &mut TestRng) -> Result<usize> {
        for &victim in victims {
            self.disks[victim].set_mode(Mode::Stalled);
        }
        match victims == self.all() {
            true => self.guest.kill(),
            false => self.run_for(victims, "kill -KILL $(</run/$name.pid)")?,
        }
        let lost = victims.iter().map(|&it| self.disks[it].lose_power(rng));
        Ok(lost.sum::<Result<_, _>>()?)
    }

    /// Mounts the disks of `victims` again, as the power cut has left them.
    pub(super) fn restore_power(&mut self, victims: &[usize]) -> Result<()> {
        let guest_lives = victims != self.all();
        if guest_lives {
            self.run_for(victims, &format!("{WAIT_FOR_EXIT}; umount $disk"))?;
        }
        for &victim in victims {
            self.disks[victim].set_mode(Mode::Running);
        }
        if !guest_lives {
            self.guest.boot()?;
        }
        self.mount(victims)
    }

    fn mount(&self, members: &[usize]) -> Result<()> {
        self.run_for(members, "mount --mkdir $device $disk")
    }
}

const WAIT_FOR_EXIT: &str = "while [ -e /proc/$(</run/$name.pid) ]; do sleep 0.1; done";
