//! The logs and verdicts of one server binary, which outlive the test so that a run can be split or resumed.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::cell::Cell;

const VERDICTS: &str = "verdicts";

pub(super) struct Results {
    pub(super) folder: PathBuf,
    /// Tells the verdicts of this build and these settings from others.
    stamp: String,
}

impl Results {
    pub(super) fn new(parent: &Path, binary: &Path, settings: &str) -> Self {
        let build = fs::metadata(binary).expect("the server's binary exists");
        let name = binary.display().to_string().replace('/', "-");
        Self {
            folder: parent.join(name.trim_start_matches(['-', '.'])),
            stamp: format!("{} {} {settings}", build.len(), build.mtime()),
        }
    }

    pub(super) fn cell_folder(&self, cell: Cell) -> PathBuf {
        self.folder.join(cell.to_string().replace('/', "."))
    }

    pub(super) fn save(&self, cell: Cell, [kvorum, mixed]: &[String; 2]) {
        let folder = self.cell_folder(cell);
        let text = format!("{}\n{kvorum}\n{mixed}\n", self.stamp);
        fs::create_dir_all(&folder)
            .and_then(|()| fs::write(folder.join(VERDICTS), text))
            .expect("cannot save the verdicts");
    }

    /// The verdicts on Kvorum and on the mixed cluster.
    pub(super) fn load(&self, cell: Cell) -> Option<[String; 2]> {
        let text = fs::read_to_string(self.cell_folder(cell).join(VERDICTS)).ok()?;
        let lines = Vec::from_iter(text.split('\n'));
        match lines[..] {
            [stamp, kvorum, mixed, ""] if stamp == self.stamp => {
                Some([kvorum, mixed].map(str::to_owned))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_e2e::server::create_temp_dir;

    use super::super::cell::select;
    use super::*;

    #[test]
    fn verdicts_hold_only_for_their_build_and_settings() {
        let folder = create_temp_dir();
        let (binary, cells) = (folder.join("etcd"), select("clock"));
        let open = |settings: &str| Results::new(&folder, &binary, settings);
        let verdicts = ["equal", "worse"].map(str::to_owned);
        fs::write(&binary, "one build").unwrap();
        open("3 runs").save(cells[0], &verdicts);
        assert_eq!(open("3 runs").load(cells[0]), Some(verdicts));
        assert_eq!(open("3 runs").load(cells[1]), None);
        assert_eq!(open("1 run").load(cells[0]), None);
        fs::write(&binary, "another build").unwrap();
        assert_eq!(open("3 runs").load(cells[0]), None);
        fs::remove_dir_all(&folder).unwrap();
    }
}
