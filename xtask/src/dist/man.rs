//! Converts the `--help` output of a binary and its subcommands to a man page.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use roff::{Roff, bold, roman};

use super::release::{Release, VERSION};

/// Binaries with their one-line descriptions.
pub(super) const PAGES: [(&str, &str); 3] = [
    ("etcd", "distributed key-value store"),
    ("etcdctl", "command line client for etcd"),
    (
        "etcdutl",
        "offline tool for etcd snapshots and data directories",
    ),
];

pub(super) fn render_man_page(release: &Release, name: &str, summary: &str) -> Result<String> {
    let mut page = ManPage {
        binary: release.staged_path(name),
        roff: Roff::new(),
    };
    let date = release.timestamp.date_naive().to_string();
    page.roff.control(
        "TH",
        [
            &name.to_uppercase(),
            "1",
            &date,
            &format!("Kvorum {VERSION}"),
        ],
    );
    // Hyphenation and justification would mangle flags and URLs.
    page.roff.control("nh", []).control("ad", ["l"]);
    page.add_heading("Name")
        .text([roman(format!("{name} - {summary}"))]);
    if name == "etcd" {
        page.add_server_help()?;
    } else {
        page.add_tool_help(name)?;
    }
    let others = PAGES.iter().filter(|(other, _)| *other != name);
    let others: Vec<_> = others.map(|(other, _)| format!("{other}(1)")).collect();
    page.add_heading("See also")
        .text([roman(others.join(", "))]);
    Ok(page.roff.render())
}

struct ManPage {
    binary: PathBuf,
    roff: Roff,
}

/// A heading of a help text, and the non-empty lines below it. Text before the first heading has an empty title.
#[derive(Default)]
struct HelpSection {
    title: String,
    lines: Vec<String>,
}

impl ManPage {
    fn add_server_help(&mut self) -> Result<()> {
        for section in self.read_help(&["--help"])? {
            match section.title.as_str() {
                "Usage" => self.add_heading("Synopsis"),
                title => self.add_heading(title),
            };
            self.add_flag_list(&section.lines);
        }
        self.add_heading("Commands");
        self.add_command(&["gateway"], "Runs a TCP proxy")?;
        self.add_command(&["grpc-proxy"], "Runs a gRPC proxy")
    }

    fn add_tool_help(&mut self, name: &str) -> Result<()> {
        self.add_heading("Synopsis")
            .text([bold(name), roman(" command [flags]")]);
        self.add_heading("Options");
        let help = self.read_help(&["--help"])?;
        match help.iter().find(|section| section.title == "Flags") {
            Some(flags) => self.add_flag_list(&flags.lines),
            None => {
                for section in self.read_help(&["options"])? {
                    self.add_flag_list(&section.lines);
                }
            }
        }
        self.add_heading("Commands");
        self.add_subcommands(&[], &help)
    }

    fn add_command(&mut self, path: &[&str], summary: &str) -> Result<()> {
        let help = self.read_help(&[path, &["--help"]].concat())?;
        self.roff.control("SS", [path.join(" ").as_str()]);
        let has_description = help.first().is_some_and(|section| section.title.is_empty());
        if !has_description {
            self.roff.text([roman(summary)]);
        }
        for section in &help {
            match section.title.as_str() {
                "Flags" => self.add_flag_list(&section.lines),
                // The command-line tools list global flags once under OPTIONS, but the server has no such
                // section for its proxies.
                "Global Flags" if self.binary.ends_with("etcd") && path.len() > 1 => {
                    self.add_flag_list(&section.lines);
                }
                "Global Flags" => {}
                _ if section.lists_commands() => {}
                _ => self.add_paragraph(section),
            }
        }
        self.add_subcommands(path, &help)
    }

    fn add_subcommands(&mut self, parent: &[&str], help: &[HelpSection]) -> Result<()> {
        let lists = help.iter().filter(|section| section.lists_commands());
        for line in lists.flat_map(|section| &section.lines) {
            if let Some((name, summary)) = line.trim().split_once(' ') {
                self.add_command(&[parent, &[name]].concat(), summary.trim())?;
            }
        }
        Ok(())
    }

    /// Keeps the line breaks, because descriptions contain examples and lists.
    fn add_paragraph(&mut self, section: &HelpSection) {
        if !section.title.is_empty() {
            self.roff
                .control("PP", [])
                .text([roman(format!("{}:", section.title))])
                .control("br", []);
        }
        for (index, line) in section.lines.iter().enumerate() {
            if index > 0 {
                self.roff.control("br", []);
            }
            self.roff.text([roman(line.trim())]);
        }
    }

    /// Adds flags or usage lines. Their descriptions follow after a gap, or on the next lines.
    fn add_flag_list(&mut self, lines: &[String]) {
        let indentation = |line: &str| line.len() - line.trim_start().len();
        for (index, line) in lines.iter().enumerate() {
            let text = line.trim();
            let is_term = indentation(line) == 2
                && lines
                    .get(index + 1)
                    .is_some_and(|next| indentation(next) == 4);
            match text.split_once("   ") {
                Some(("-h, --help", _)) => {}
                Some((flag, description)) if flag.starts_with('-') => {
                    self.roff
                        .control("TP", [])
                        .text([bold(flag)])
                        .text([roman(description.trim())]);
                }
                _ if is_term => {
                    self.roff.control("TP", []).text([bold(text)]);
                }
                _ => {
                    self.roff.text([roman(text)]);
                }
            }
        }
    }

    fn add_heading(&mut self, title: &str) -> &mut Roff {
        self.roff.control("SH", [title.to_uppercase().as_str()])
    }

    fn read_help(&self, arguments: &[&str]) -> Result<Vec<HelpSection>> {
        let output = Command::new(&self.binary)
            .env_clear()
            .args(arguments)
            .output()?;
        // The server prints its usage to stderr and its flags to stdout.
        let text = String::from_utf8([output.stderr, output.stdout].concat())?;
        ensure!(
            output.status.success(),
            "cannot get help text: {} {arguments:?} failed: {text}",
            self.binary.display()
        );
        let mut sections = Vec::new();
        let mut current = HelpSection::default();
        let mut lines = text.lines().peekable();
        while let Some(line) = lines.next() {
            // The headings of etcdctl's command groups have no colon.
            let is_group = line.ends_with("commands")
                && lines.peek().is_some_and(|next| next.starts_with(' '));
            if let Some(title) = line.strip_suffix(':').or(is_group.then_some(line))
                && line.starts_with(char::is_alphabetic)
            {
                sections.push(std::mem::take(&mut current));
                title.clone_into(&mut current.title);
            } else if !line.trim().is_empty() && !line.starts_with("Use \"") {
                current.lines.push(line.to_owned());
            }
        }
        sections.push(current);
        sections.retain(|section| !section.lines.is_empty());
        Ok(sections)
    }
}

impl HelpSection {
    fn lists_commands(&self) -> bool {
        self.title.to_lowercase().ends_with("commands")
    }
}
