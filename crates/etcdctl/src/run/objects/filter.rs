//! `--namespace` and `--kind`.

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_client::{Code, Error, KeyRange, RangeAt};
use kvorum_kubernetes::{Selection, Stored, decode};
use kvorum_proto::list;

use crate::failure::from_client_error;

/// The Kubernetes objects that a command is about.
#[derive(Clone)]
pub(crate) struct ObjectFilter(pub(crate) Selection);

impl ObjectFilter {
    /// Returns `None` if neither flag is given. `argument` is a prefix or the name of an object, and may be empty.
    pub(crate) fn from_flags(
        line: &ParsedArgs,
        argument: &[u8],
    ) -> Result<Option<Self>, CommandError> {
        let (namespaces, kinds) = (
            listed_names(line, "namespace")?,
            listed_names(line, "kind")?,
        );
        if namespaces.is_empty() && kinds.is_empty() {
            return Ok(None);
        }
        Self::new(argument, &namespaces, &kinds).map(Some)
    }

    pub(crate) fn new(
        argument: &[u8],
        namespaces: &[String],
        kinds: &[String],
    ) -> Result<Self, CommandError> {
        let selection = Selection::new(argument, namespaces, kinds);
        selection
            .map(Self)
            .map_err(|error| CommandError::bad_arguments(error.to_string()))
    }

    /// One range with all selected keys, and usually many others.
    pub(crate) fn range(&self) -> KeyRange {
        KeyRange::prefix(self.0.prefix().to_vec())
    }

    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        self.0.matches(key)
    }

    /// Whether [`resolve`](Self::resolve) can change what matches. Otherwise it only narrows the ranges.
    pub(crate) fn has_custom_kinds(&self) -> bool {
        self.0.undefined_kinds().next().is_some()
    }

    /// Learns the custom resources that any of the `states` defines. Definitions are large, so their values are read
    /// only for a kind that their keys do not explain.
    pub(crate) async fn resolve(&mut self, states: &[RangeAt]) -> Result<(), CommandError> {
        for state in states {
            match self.learn_definitions(state).await {
                // A user who may read only some folders can still name them by their plural.
                Err(Error::Status(status)) if status.code == Code::PERMISSION_DENIED => {}
                result => result.map_err(from_client_error)?,
            }
        }
        Ok(())
    }

    async fn learn_definitions(&mut self, state: &RangeAt) -> Result<(), Error> {
        let Some(prefix) = self.0.wanted_definitions() else {
            return Ok(());
        };
        let definitions = state.with_range(KeyRange::prefix(prefix));
        let mut pages = definitions.clone().into_pages().keys_only();
        while let Some(page) = pages.next().await? {
            for pair in page {
                self.0.learn_definition_key(&pair.key);
            }
        }
        if !self.has_custom_kinds() {
            return Ok(());
        }
        let mut pages = definitions.into_pages();
        while let Some(page) = pages.next().await? {
            for pair in page {
                // An encrypted or damaged definition has told its plural by its key.
                if let Ok(Stored::Object(definition)) = decode(&pair.value, pair.mod_revision) {
                    self.0.learn_definition(&pair.key, &definition);
                }
            }
        }
        Ok(())
    }
}

/// The items of a list flag.
pub(crate) fn listed_names(line: &ParsedArgs, flag: &str) -> Result<Vec<String>, CommandError> {
    let given = line.list_flag(flag).join(",");
    let items = list::items(&given).into_iter();
    let names = Vec::from_iter(items.map(str::to_owned));
    // An unset variable in a script would otherwise select the whole cluster.
    if names.is_empty() && line.is_flag_set(flag) {
        return refuse(format!("--{flag} is empty"));
    }
    Ok(names)
}
