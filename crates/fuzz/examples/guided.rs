//! Runs the target `$FUZZ_TARGET` under libFuzzer. Without that variable, writes the seeds of all targets to
//! `corpus/TARGET`.

#![no_main]

use std::sync::LazyLock;
use std::{env, fs, io, process};

use kvorum_fuzz::FuzzTarget;

static TARGET: LazyLock<FuzzTarget> = LazyLock::new(|| {
    let Ok(name) = env::var("FUZZ_TARGET") else {
        write_seeds().expect("the current directory must be writable");
        process::exit(0);
    };
    FuzzTarget::from_name(&name).expect("FUZZ_TARGET must name a target")
});

fn write_seeds() -> io::Result<()> {
    for target in FuzzTarget::ALL {
        let directory = format!("corpus/{target:?}").to_lowercase();
        fs::create_dir_all(&directory)?;
        for (number, seed) in target.seed_inputs().iter().enumerate() {
            fs::write(format!("{directory}/seed-{number}"), seed)?;
        }
    }
    Ok(())
}

libfuzzer_sys::fuzz_target!(init: LazyLock::force(&TARGET), |bytes: &[u8]| {
    TARGET.run_with_repair(bytes);
});
