//! Detects import cycles between the top-level modules of a crate.
//!
//! Modules in a cycle cannot be read or changed independently. Submodules and tests are exempt.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use syn::visit::{self, Visit};

use crate::source::Source;

/// The modules that a module imports, by name.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// Returns one message per import cycle.
pub(crate) fn import_cycle_violations(sources: &[Source]) -> Result<Vec<String>> {
    let mut crates: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
    for source in sources {
        if let Some((directory, file)) = source.path.split_once("/src/") {
            let files = crates.entry(directory).or_default();
            files.push((file, &source.text));
        }
    }
    let mut found = Vec::new();
    for (directory, files) in crates {
        let imports = build_import_graph(&files)
            .with_context(|| format!("cannot parse the imports in {directory}"))?;
        found.extend(find_cycles(&imports).iter().map(|cycle| {
            let modules = cycle.join(", ");
            format!("{directory}: the modules {modules} form an import cycle")
        }));
    }
    Ok(found)
}

/// Builds the import graph of a crate's top-level modules. File names are relative to `src`.
fn build_import_graph(files: &[(&str, &str)]) -> Result<Imports> {
    let module_files: Vec<(Vec<&str>, &str)> = files
        .iter()
        .map(|(file, text)| (module_path(file), *text))
        .filter(|(module_path, _)| !module_path.contains(&"tests"))
        .collect();
    let modules: BTreeSet<&str> = module_files
        .iter()
        .filter_map(|(module_path, _)| module_path.first().copied())
        .collect();
    let mut roots = Vec::new();
    for (_, text) in module_files
        .iter()
        .filter(|(module_path, _)| module_path.is_empty())
    {
        roots.extend(mentioned_paths(text)?);
    }
    // Items that the crate root imports can be used by their own name.
    let defining_module = |name: &str| {
        let path = roots
            .iter()
            .find(|path| path.len() > 1 && path.last().is_some_and(|last| last == name));
        path.map(|path| path[0].clone())
    };
    let mut imports = Imports::new();
    for (module_path, text) in module_files
        .iter()
        .filter(|(module_path, _)| !module_path.is_empty())
    {
        for path in mentioned_paths(text)? {
            let Some(name) = top_level_name(module_path, &path) else {
                continue;
            };
            let module = match modules.contains(name) {
                true => Some(name.to_owned()),
                false => defining_module(name),
            };
            if let Some(module) = module.filter(|module| module != module_path[0]) {
                imports
                    .entry(module_path[0].to_owned())
                    .or_default()
                    .insert(module);
            }
        }
    }
    Ok(imports)
}

/// Maps `peer/link.rs` to `[peer, link]`, and `lib.rs` to the empty path.
fn module_path(file: &str) -> Vec<&str> {
    let mut module_path: Vec<&str> = file.trim_end_matches(".rs").split('/').collect();
    if matches!(module_path.last(), Some(&"mod" | &"lib" | &"main")) {
        module_path.pop();
    }
    module_path
}

/// The top-level module that a Rust path refers to. `None` for other crates and for paths within the same
/// module.
fn top_level_name<'a>(module_path: &[&str], path: &'a [String]) -> Option<&'a str> {
    let up = path.iter().take_while(|name| *name == "super").count();
    let is_rooted = path.first().is_some_and(|name| name == "crate");
    match is_rooted {
        true => path.get(1),
        false if up == module_path.len() => path.get(up),
        false => None,
    }
    .map(String::as_str)
}

/// Returns all Rust paths that a file mentions outside its tests.
fn mentioned_paths(text: &str) -> Result<Vec<Vec<String>>> {
    let mut paths = PathCollector::default();
    paths.visit_file(&syn::parse_file(text)?);
    Ok(paths.found)
}

#[derive(Default)]
struct PathCollector {
    found: Vec<Vec<String>>,
}

impl PathCollector {
    fn add_use_tree_paths(&mut self, before: &[String], tree: &syn::UseTree) {
        let with = |name: &syn::Ident| [before, &[name.to_string()]].concat();
        match tree {
            syn::UseTree::Path(path) => self.add_use_tree_paths(&with(&path.ident), &path.tree),
            syn::UseTree::Name(name) => self.found.push(with(&name.ident)),
            syn::UseTree::Rename(rename) => self.found.push(with(&rename.ident)),
            syn::UseTree::Glob(_) => self.found.push(before.to_vec()),
            syn::UseTree::Group(group) => {
                group
                    .items
                    .iter()
                    .for_each(|tree| self.add_use_tree_paths(before, tree));
            }
        }
    }
}

impl<'ast> Visit<'ast> for PathCollector {
    fn visit_item_mod(&mut self, module: &'ast syn::ItemMod) {
        if module.ident != "tests" {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        self.add_use_tree_paths(&[], &item.tree);
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let names = path
            .segments
            .iter()
            .map(|segment| segment.ident.to_string());
        self.found.push(names.collect());
        visit::visit_path(self, path);
    }
}

/// Returns the strongly connected components with more than one module.
fn find_cycles(imports: &Imports) -> Vec<Vec<String>> {
    let reach: Imports = imports
        .keys()
        .map(|module| (module.clone(), modules_reachable_from(imports, module)))
        .collect();
    let mut cycles = BTreeSet::new();
    for (module, reachable) in &reach {
        let back = |other: &&String| {
            reach
                .get(*other)
                .is_some_and(|reachable| reachable.contains(module))
        };
        let cycle: Vec<String> = reachable.iter().filter(back).cloned().collect();
        if cycle.len() > 1 {
            cycles.insert(cycle);
        }
    }
    cycles.into_iter().collect()
}

fn modules_reachable_from(imports: &Imports, module: &str) -> BTreeSet<String> {
    let mut reachable = BTreeSet::new();
    let mut next = vec![module];
    while let Some(module) = next.pop() {
        for import in imports.get(module).into_iter().flatten() {
            if reachable.insert(import.clone()) {
                next.push(import);
            }
        }
    }
    reachable
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cycles_in_files(files: &[(&str, &str)]) -> Vec<Vec<String>> {
        find_cycles(&build_import_graph(files).expect("code that can be parsed"))
    }

    #[test]
    fn cycles_are_detected_for_every_import_syntax() {
        for back in [
            "use crate::a::A;",
            "use super::{c, a::{self, A}};",
            "use crate::A;",
            "fn f() -> crate::a::A { todo() }",
            "fn f() { super::a::g::<u8>() }",
        ] {
            let files = [
                ("lib.rs", "mod a; mod b; pub use a::A;"),
                ("a/mod.rs", "mod inner;"),
                ("a/inner.rs", "use crate::b::B;"),
                ("b.rs", back),
            ];
            assert_eq!(cycles_in_files(&files), [["a", "b"]], "{back}");
        }
    }

    #[test]
    fn import_cycle_check_ignores_submodules_and_tests() {
        let files = [
            ("lib.rs", "mod a; mod b;"),
            (
                "a/mod.rs",
                "mod one; mod two; use self::one::One; use crate::b::B;",
            ),
            ("a/one.rs", "use super::two::Two;"),
            ("a/two.rs", "use super::one::One;"),
            ("b.rs", "#[cfg(test)] mod tests { use crate::a::A; }"),
            ("b/tests.rs", "use crate::a::A;"),
        ];
        assert!(cycles_in_files(&files).is_empty());
    }

    #[test]
    fn import_cycle_message_names_crate_and_modules() {
        let source = |path: &str, text: &str| Source {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        let there = || source("crates/x/src/a.rs", "use crate::b::B;");
        let back = |text| source("crates/x/src/b.rs", text);
        let found = |sources: &[Source]| import_cycle_violations(sources).expect("valid code");
        assert_eq!(
            found(&[there(), back("use super::a::A;")]),
            ["crates/x: the modules a, b form an import cycle"]
        );
        assert!(found(&[there(), back("struct B;")]).is_empty());
    }
}
